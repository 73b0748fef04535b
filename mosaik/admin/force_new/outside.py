"""Find the data that a node keeps outside its store, which survives if the store is rolled back.

The node's snapshots hold only committed entries, whether or not the log records them. Its `Watermark` file
says how far the log once reached. A store on a server names the data directory that holds both
(`StoreMetadata.data_dir`). Recovery only searches that directory and adds to it, because the store may be a
copy whose original still needs the files.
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
    """Return a list with the URL of the snapshots in the data directory whose path the store has recorded.

    The list is empty if those snapshots cannot be read on this host.
    """
    data_dir = _data_dir(engine)
    if data_dir is None or not os.access(data_dir / "snapshots", os.R_OK):
        return []
    return [SnapshotFiles(engine.url, data_dir).url]


def find_saved_state(
    url: str, snapshots: Sequence[str], engine: EngineStore, log: GroupLog[Any]
) -> SavedState | None:
    """Return the node's newest snapshot if it is newer than the one that the log records, or else None.

    This searches the node's data directory, and the snapshot stores at the URLs ``snapshots``.
    """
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
    """Return the position of the log's last acknowledged entry, according to the node's watermark file.

    Returns None if that file is not on this host.
    """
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
