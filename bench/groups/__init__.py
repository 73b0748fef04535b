"""Three members of mosaik, etcd and PySyncObj under the same load from a fourth process."""
