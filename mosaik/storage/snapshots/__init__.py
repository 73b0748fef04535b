"""Snapshot storage: the `SnapshotStore` protocol, its backends, and the snapshot file format."""

from mosaik.storage.snapshots.contract import SnapshotStore

__all__ = ["SnapshotStore"]
