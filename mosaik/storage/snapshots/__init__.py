"""Snapshot storage: the `SnapshotStore` protocol, its backends, and the snapshot file format."""

from mosaik.storage.snapshots.contract import SnapshotStore
from mosaik.storage.snapshots.registry import open_snapshot_store

__all__ = ["SnapshotStore", "open_snapshot_store"]
