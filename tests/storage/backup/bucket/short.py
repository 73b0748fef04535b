"""Listings that end early, as those of SeaweedFS 4.18 do in a bucket with versioning."""

import pytest

from mosaik.storage.backup.bucket.end_marker import END_MARKER
from mosaik.storage.snapshots.file import FileSnapshotStore


def cut(names: list[str], hidden: int) -> list[str]:
    """Return a sorted listing that ends before the marker and the last ``hidden`` other names."""
    others = sorted({*names} - {END_MARKER})
    return others[: max(0, len(others) - hidden)]


def end_listings_early(monkeypatch: pytest.MonkeyPatch, hidden: int) -> None:
    """Let every listing of a directory with the end marker lack it, and the ``hidden`` names before it."""
    list_all = FileSnapshotStore.names

    async def names(store: FileSnapshotStore, prefix: str) -> list[str]:
        found = await list_all(store, prefix)
        return cut(found, hidden) if END_MARKER in found else found

    monkeypatch.setattr(FileSnapshotStore, "names", names)
