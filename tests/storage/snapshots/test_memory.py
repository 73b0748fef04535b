"""The snapshot store in memory."""

from pathlib import Path

from mosaik.storage.snapshots import SnapshotStore, open_snapshot_store
from mosaik.testing.storage import SnapshotStoreConformance


class TestMemoryStore(SnapshotStoreConformance):
    def open_store(self, directory: Path) -> SnapshotStore:
        return open_snapshot_store("memory", data_dir=None)
