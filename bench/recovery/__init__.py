"""The time to recover: a restore, a restart and a new member, on mosaik and on etcd."""
