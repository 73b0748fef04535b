"""Run mosaik's conformance kit on this backend: one test for every rule."""

from mosaik.testing.storage import BackendUnderTest, StorageConformance


class TestFile(StorageConformance):
    """With the default options."""

    backend = BackendUnderTest("file://{dir}/store.log")


class TestCompacting(StorageConformance):
    """With a compaction before every commit."""

    backend = BackendUnderTest("file://{dir}/store.log?compact_at=1&compact_above=0")
