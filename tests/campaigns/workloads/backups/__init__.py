"""Three members ship a continuous backup to an S3 server through faults, and restores equal a model.

The faults are kills of the leader, a frozen leader's late upload, an outage of the bucket and a purge.
"""
