"""Tests with real etcd clients. Only ``make test-etcd`` collects the files named ``with_*.py``."""
