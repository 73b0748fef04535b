"""The removal of manifest entries that no check needs any more, so that deleted groups cost nothing.

Theory of operation
-------------------
A log is deleted in three steps: its entry is marked as reset, the log is deleted, and the entry is removed.
In any other order, a crash would leave an entry without its log, or a log without its entry, and the next
start would report a lost store or a lost manifest. Only reset entries are ever removed, and such an entry
expects no store. So a removal cannot switch off the check of a log that is in use.

`mosaik log reset` marks entries in the same way, and 0.15 never took the third step. The entry does not tell
these cases apart, so it stays for as long as something is left of its log:

- Its store holds the log, even an empty one.
- A watermark has a mark of the log. If that is the watermark of an old store in the data directory, the entry
  explains why the node does not use that store. If it is that of a missing store, the entry permits a new
  store in its place.

Only an open store can be asked for its logs. So the entries of another store wait until that store is opened,
unless the node has left that store for good: no log in use is recorded there, and the store is on a server or
has been removed from the data directory. A missing store elsewhere may be on a volume that is not mounted.

A removal is not synced. An entry that a crash brings back is removed at the next start.
Everything here blocks.
"""

import os
from collections.abc import Iterable
from contextlib import closing, suppress
from pathlib import Path
from typing import Final
from weakref import WeakKeyDictionary

from mosaik._system.forks import ForkSafeLock
from mosaik._system.fs import matching
from mosaik.errors import ConfigError
from mosaik.storage.data_dir.manifest import Manifest, ManifestEntry
from mosaik.storage.framework.format.watermark import Mark, Watermark
from mosaik.storage.framework.maintenance import list_groups
from mosaik.storage.framework.store import EngineStore
from mosaik.storage.location import same_location
from mosaik.storage.url import StorageURL

#: The stores whose entries have been examined, each with its node's data directory.
_examined: Final[WeakKeyDictionary[EngineStore, Path]] = WeakKeyDictionary()
_examined_lock: Final = ForkSafeLock()


def watermarks_in(data_dir: Path) -> list[Path]:
    """Return the watermarks of the stores in a data directory, and of those on servers."""
    return sorted([*matching(data_dir, "*.watermark"), *matching(data_dir, "*/mosaik.watermark")])


def remove_obsolete_entries(manifest: Manifest, store: EngineStore, location: str) -> None:
    """Remove the entries that earlier deletions have left, when the store at ``location`` has been opened.

    This is done once for each opening of a store. The entries of unused stores are examined only if the node
    has no other store open, because that store's thread could be in the middle of a deletion.
    """
    with _examined_lock:
        if store in _examined:
            return
        is_first = all(it.closed for it, path in _examined.items() if path == manifest.data_dir)
        _examined[store] = manifest.data_dir
    entries = manifest.entries()
    urls = {each.url for each in entries if each.reset}
    own = {url for url in urls if same_location(url, location)}
    in_use = {each.url for each in entries if not each.reset}
    others = urls - own if is_first else set[str]()
    unused = {url for url in others if not any(same_location(url, each) for each in in_use)}
    chosen = own | {url for url in unused if not _may_have_files(url, manifest.data_dir)}
    if found := [each for each in entries if each.reset and each.url in chosen]:
        remove_if_gone(manifest, store, found)


def remove_if_gone(manifest: Manifest, store: EngineStore, entries: list[ManifestEntry]) -> None:
    """Remove those of these reset entries whose logs are neither in ``store`` nor in a watermark."""
    known = _marked_groups(watermarks_in(manifest.data_dir))
    known |= {group.hex() for group in list_groups(store)}
    manifest.remove_unchanged([each for each in entries if each.group not in known])


def _marked_groups(paths: Iterable[Path]) -> set[str]:
    groups: set[str] = set()
    for path in paths:
        if (watermark := Watermark.open(path)) is not None:
            with closing(watermark):
                groups |= {each.hex() for each in watermark.logs if watermark.mark(each) != Mark()}
    return groups


def _may_have_files(url: str, data_dir: Path) -> bool:
    """Return False for a store on a server, or one that is certainly gone from the data directory."""
    with suppress(ConfigError):  # The store is on a server.
        if (path := StorageURL.parse(url).file_path()) is not None:
            return path.parent.resolve() != data_dir.resolve() or os.path.lexists(path)
    return False
