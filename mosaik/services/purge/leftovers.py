"""Finds the files in a member's data directory that may still hold deleted data after a purge.

Theory of operation
-------------------
No list of such files can be complete: moves, rebinds, recoveries and operators all leave files behind.
So a file is a *leftover* unless one of these rules accounts for it:

1. It is empty, or has one of mosaik's formats that hold no value, such as the manifest or a watermark.
2. It is a snapshot or a page file of this log, which the purge has just replaced.
3. It has the id of another current group of this node in its name. A rebind retires an id.
4. It belongs to a store that this process has open, and that holds no stale copy of a log. Such a store is
   rewritten, because its free space may be from a time when it held this group's log.

A leftover is never deleted. It may be the last copy of commands that the group lacks.
"""

import os
import re
import stat
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from mosaik._system.fs import exists
from mosaik._util.loops import run_io
from mosaik.encoding.digest import short
from mosaik.errors import ConfigError
from mosaik.replica.log.open import OpenedLog
from mosaik.storage.data_dir.manifest import Manifest, ManifestEntry
from mosaik.storage.framework.erase import erase_free_space
from mosaik.storage.framework.store import EngineStore
from mosaik.storage.location import same_location
from mosaik.storage.snapshots.contract import is_valid_name
from mosaik.storage.snapshots.encrypted import ENCRYPTED_PREFIX
from mosaik.storage.snapshots.file import PARTIAL
from mosaik.storage.url import StorageURL

#: The most files that are looked at after the first three rules. That bounds the memory.
_MAX_FILES: Final = 100_000
#: The most characters of a path in a text, so that its remedy is not cut off.
_MAX_PATH: Final = 250
#: The paths below the data directory of the formats that hold no value, and of their drafts.
_WITHOUT_VALUES: Final = re.compile(
    r"key|\.key\.\d+\.[0-9a-f]{16}|lock|peers(\.draft)?"
    r"|mosaik\.(faults|failed)(\.draft)?"
    r"|manifest/[0-9a-f]{32}-[0-9a-f]{16}\.(json|tmp)"
    r"|.*\.watermark(\.(new|draft|reset))?"
    r"|.*\.sync-failure/[^/]+"
    r"|(.*/)?(encrypted-)?shared-[0-9a-f]{16}-[0-9a-f]{16}[^/]*"
)
_REMOVE: Final = "delete it if nothing needs it, or else move it out of the data directory"


class PurgedLog(NamedTuple):
    """A log that this member has purged, with the directories that belong to it.

    Attributes:
        snapshots: The directory of its snapshot store, if that is a local one.
        pages: The directory of its page files, which keep rows on disk, if it uses any.
        copies: The resolved paths of the copies of its store, which the member reports separately.
        backup: The directory of its continuous backup, if that is a local one.
    """

    opened: OpenedLog
    snapshots: Path | None
    pages: Path | None
    copies: Sequence[Path]
    backup: Path | None


def describe_copy(path: Path) -> str:
    """Return the advice to the operator for a copy of a store that a recovery or a rescue has set aside."""
    return (
        f"{_shorten(path)} may hold commands that the group lacks; once you are sure that it does not, "
        "delete it"
    )


async def find_leftovers(data_dir: Path, own: PurgedLog, others: Sequence[OpenedLog]) -> list[str]:
    """Return a message with a remedy for each leftover file of the purged log ``own``.

    ``others`` are the node's other open logs, whose files are no leftovers.
    """
    manifest = await run_io(data_dir, Manifest(data_dir).entries)
    group = own.opened.identity.group
    ids = {it.identity.group for it in others} | {bytes.fromhex(it.group) for it in manifest}
    search = _Search(data_dir, own, ids - {group})
    files = await run_io(data_dir, lambda: [*islice(search.unaccounted(), _MAX_FILES)])
    if len(files) == _MAX_FILES:
        return [
            f"{_shorten(data_dir)} has too many files to check; move out those that are not mosaik's"
        ]
    # The member's own log comes last, so that it stands for a shared store.
    for opened in {id(it.store): it for it in (*others, own.opened)}.values():
        rest = await opened.call(partial(_not_of_store, opened.store, files))
        if opened is own.opened or (
            len(rest) < len(files)
            and await opened.call(partial(_erase_unless_stale, opened.store, group, manifest))
        ):
            files = rest
    stores = [it for it in manifest if it.group != group.hex()]
    texts = await run_io(data_dir, lambda: [_describe(each, stores, own.backup) for each in files])
    return [*dict.fromkeys(texts)]


def _not_of_store(store: EngineStore, files: Iterable[Path]) -> list[Path]:
    copies = {each.resolve() for each in store.copies()}
    return [it for it in files if not store.has_file(it) or copies.intersection([it, *it.parents])]


def _erase_unless_stale(store: EngineStore, group: bytes, manifest: list[ManifestEntry]) -> bool:
    """Rewrite a store that other groups use, so that its free space holds no old data.

    Return False instead if the store has a stale copy of a log, which the node no longer keeps there.
    """
    current = {it.group for it in manifest if same_location(it.url, store.location)} - {group.hex()}
    if any(each.group.hex() not in current for each in store.logs()):
        return False
    erase_free_space(store)
    return True


class _Search:
    """A search of the data directory for files that may hold deleted values of the log ``own``.

    It skips files without values, that log's current snapshots and page files, and the files of the groups
    ``others``. These are the first three rules in the module's docstring.
    """

    def __init__(self, data_dir: Path, own: PurgedLog, others: set[bytes]) -> None:
        identity = own.opened.identity
        self._data_dir: Final = data_dir
        self._own: Final = own
        encrypted = ENCRYPTED_PREFIX if own.opened.store.keys else ""
        self._own_prefix: Final = (
            f"{encrypted}{identity.group[:8].hex()}-{identity.peer[:8].hex()}-"
        )
        self._other_pages: Final = {f"pages/{each.hex()}" for each in others}
        self._other_prefixes: Final = (
            *(f"{each[:8].hex()}-" for each in others),
            *(f"applied-{short(each)}-" for each in others),
        )

    def unaccounted(self) -> Iterator[Path]:
        """Yield the files that may hold deleted values, and the directories that cannot be read.

        Symbolic links are resolved.
        """
        pending, seen = [self._data_dir], set[Path]()
        while pending:
            path = pending.pop()
            real = Path(os.path.realpath(path))
            name = path.relative_to(self._data_dir).as_posix()
            if real in self._own.copies:
                continue
            try:
                status = real.stat()
                if not stat.S_ISDIR(status.st_mode):
                    has_data = stat.S_ISREG(status.st_mode) and status.st_size
                    if has_data and not self._is_accounted(real, name):
                        yield real
                elif real not in seen and not self._is_page_directory(path, name):
                    seen.add(real)
                    pending += sorted(path.iterdir(), reverse=True)
            except FileNotFoundError:
                continue
            except OSError:
                if name != "lost+found":  # A volume's root has it, and only root may read it.
                    yield real

    def _is_page_directory(self, path: Path, name: str) -> bool:
        return name in self._other_pages or path.absolute() == self._own.pages

    def _is_accounted(self, path: Path, name: str) -> bool:
        is_of_other = path.name.removeprefix(ENCRYPTED_PREFIX).startswith(self._other_prefixes)
        if _WITHOUT_VALUES.fullmatch(name) or is_of_other:
            return True
        if path.suffix == ".lock":
            # A built-in store within a wrapper has a lock of its own, beside the wrapper's watermark.
            return any(exists(path.with_suffix(it)) for it in (".watermark", ".mosaik.watermark"))
        # The snapshot store lists these names itself, and deletes its partial files.
        stored = path.name.partition(PARTIAL)[0]
        return (
            self._own.snapshots is not None
            and stored.startswith(self._own_prefix)
            and is_valid_name(stored)
            and path.parent == self._own.snapshots.resolve()
        )


def _describe(path: Path, stores: Iterable[ManifestEntry], backup: Path | None) -> str:
    if backup is not None and path.parent == backup.resolve():
        return (
            f"{_shorten(backup)} is the continuous backup; move it out of the data directory, set "
            "[backup] url to its new place, and restart the node"
        )
    if path.match("applied-*.backup"):
        return describe_copy(path)
    for entry in stores:
        if _is_in_store(path, entry.url):
            return (
                f"{_shorten(path)} is in the store of group {entry.group[:10]}; run that group in the "
                "same process. If it runs, the store has a stale copy of a log: move the group out with "
                "`mosaik log copy`, and delete the store"
            )
    return f"{_shorten(path)} was not rewritten; {_REMOVE}"


def _is_in_store(path: Path, url: str) -> bool:
    with suppress(ConfigError):
        if (store := StorageURL.parse(url).file_path()) is not None:
            store = store.resolve()
            return path.is_relative_to(store) or str(path).startswith(f"{store}-")
    return False


def _shorten(path: Path) -> str:
    text = str(path)
    return text if len(text) <= _MAX_PATH else f"...{text[-_MAX_PATH:]}"
