"""A bank in three application processes, on mosaik, etcd, PySyncObj and PostgreSQL."""
