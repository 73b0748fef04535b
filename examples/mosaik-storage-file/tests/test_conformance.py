"""The store, tried by mosaik's conformance kit: one test for every rule."""

from __future__ import annotations

from mosaik.testing.storage import BackendUnderTest, StorageConformance


class TestFile(StorageConformance):
    """As it comes."""

    backend = BackendUnderTest("file://{dir}/store.log")


class TestCompacting(StorageConformance):
    """The same, with a new file for every commit."""

    backend = BackendUnderTest("file://{dir}/store.log?compact_at=1&compact_above=0")
