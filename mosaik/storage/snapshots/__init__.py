"""Snapshot storage: the `SnapshotStore` protocol, its backends, and the snapshot file format."""

from mosaik.storage.snapshots.archive import SnapshotArchive
from mosaik.storage.snapshots.contract import SnapshotStore
from mosaik.storage.snapshots.file import FileSnapshotStore
from mosaik.storage.snapshots.memory import MemorySnapshotStore
from mosaik.storage.snapshots.registry import open_snapshot_store

__all__ = [
    "FileSnapshotStore",
    "MemorySnapshotStore",
    "SnapshotArchive",
    "SnapshotStore",
    "open_snapshot_store",
]
