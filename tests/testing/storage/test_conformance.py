"""The built-in backends pass the conformance kit."""

from __future__ import annotations

from mosaik.testing.storage import BackendUnderTest, StorageConformance


class TestMemory(StorageConformance):
    backend = BackendUnderTest("memory://")


class TestSqlite(StorageConformance):
    backend = BackendUnderTest("sqlite://{dir}/store.db")


class TestLmdb(StorageConformance):
    backend = BackendUnderTest("lmdb://{dir}/store")


class TestRocksdb(StorageConformance):
    backend = BackendUnderTest("rocksdb://{dir}/store")
