"""What a node keeps outside its store, and what therefore outlasts a rollback of that store.

Its snapshots hold only committed entries, whether or not the log records them. Its watermark says how far
the log once reached. A store on a server names the data directory with both (`StoreMetadata.data_dir`). That
directory is only searched and added to. The store may be a copy, whose original still needs the files.
"""

import os
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, NamedTuple

from mosaik._system.fs import matching
from mosaik.admin.snapshots import SnapshotFiles
from mosaik.errors import StorageError
from mosaik.primitives.hard_state import SnapshotRef
from mosaik.primitives.position import Cursor
from mosaik.storage.framework.format.watermark import Watermark
from mosaik.storage.framework.log import GroupLog
from mosaik.storage.framework.store import EngineStore


class SavedState(NamedTuple):
    """A verified snapshot that is newer than the snapshot recorded in the log, with its files."""

    snapshot: SnapshotRef
    files: SnapshotFiles

    @property
    def position(self) -> Cursor:
        return self.snapshot.last_included.cursor


def recorded_snapshots(engine: EngineStore) -> list[str]:
    """Return the URL of the snapshots in the data directory that a store names, if they are on this host."""
    data_dir = _data_dir(engine)
    if data_dir is None or not os.access(data_dir / "snapshots", os.R_OK):
        return []
    return [SnapshotFiles(engine.url, data_dir).url]


def find_saved_state(
    url: str, snapshots: Sequence[str], engine: EngineStore, log: GroupLog[Any]
) -> SavedState | None:
    """Search the node's data directory and the snapshot stores at the URLs ``snapshots``."""
    urls = dict.fromkeys([*snapshots, None, *recorded_snapshots(engine)])
    places = [SnapshotFiles(url, url=each, keys=engine.keys) for each in urls]
    recorded = log.snapshot.last_included.index if log.snapshot is not None else 0
    found = [
        SavedState(ref, files)
        for files in places
        for ref in files.list_valid(log.identity)
        if ref.metadata.cluster_id == log.hard_state.cluster_id
        and ref.last_included.index > recorded
    ]
    return max(found, key=lambda each: each.position, default=None)


def read_mark(engine: EngineStore, group: bytes) -> Cursor | None:
    """Return the log's last position in the node's watermark, or None if that is not on this host."""
    data_dir = _data_dir(engine)
    marks: list[Cursor] = []
    for path in matching(data_dir, "*.watermark") if data_dir is not None else ():
        with suppress(StorageError):
            if (watermark := Watermark.open(path)) is not None:
                with closing(watermark):
                    if watermark.header.store == engine.metadata.store:
                        marks.append(watermark.mark(group).last_id.cursor)
    return max(marks, default=None)


def _data_dir(engine: EngineStore) -> Path | None:
    recorded = engine.metadata.data_dir
    return Path(os.fsdecode(recorded)) if os.path.isdir(recorded) else None
