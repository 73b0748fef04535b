"""The data directory's `Manifest`, and how it is stored.

It is the directory ``manifest`` with one small JSON file per log. A file is named after the group key's
lineage and the state machine, not after the group id, which changes with the group's parameters. Files
are replaced atomically. `mosaik.storage.data_dir.store_check` compares stores with them. Every method blocks.

0.13 refuses an entry with a new field, so two things have files of their own, which it ignores: the mark
of a log that was copied, which is an empty file beside its entry, and the record of an unfinished move.

The name of a group is also an empty file beside the entry, with the name in hex in its file name. A
purge under 0.14 reports every unknown file that is not empty. Only `mosaik log inspect` reads these names.

A third empty file says that the configuration chose the log's store when the log was last opened, and no
call of ``with_log_storage``; see `mosaik.admin.postponed_move`.
"""

import errno
from collections import defaultdict
from collections.abc import Generator, Iterable
from contextlib import contextmanager, suppress
from hashlib import blake2s
from pathlib import Path
from typing import Annotated, Final, Literal
from weakref import WeakValueDictionary

import msgspec

from mosaik._system.forks import ForkSafeLock
from mosaik._system.fs import exists, make_directory
from mosaik._system.sharing import when_unused
from mosaik._system.syncs import rename_synced, sync_directory, write_synced
from mosaik._system.users import copy_owner, is_root
from mosaik.errors import StorageFull, StorageUnavailable, UnexpectedStore
from mosaik.primitives.old_release import old_data_error
from mosaik.storage.contract import LogIdentity
from mosaik.storage.url import StorageURL

#: The format of an entry. One of format 1 has the same fields, and is refused.
FORMAT: Final = 2
_DIRECTORY: Final = "manifest"
_NAME: Final = ".name"
#: In bytes. An entry is a URL of at most 8,192 characters and a few ids.
_MAX_SIZE: Final = 64 * 1024
#: Stands for the data directory in a stored URL, so that the URL stays right when the directory is moved.
_DATA_DIR: Final = "://{data_dir}/"

_Id = Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{64}$")]


class ManifestEntry(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The record of which store holds one log. The field names are the keys of the JSON file.

    Attributes:
        key: The group key's identifier, in hex, which stays the same when the key is rotated.
        machine: The state machine's signature.
        url: Where the store was last opened; see `mosaik.storage.location`.
        progress: A lower bound on how far the log has got, by which an older copy is detected: the number of
            times that it was erased on purpose, its term, and its last index in that term.
        reset: The log was reset or the node left the group, so any store is accepted at the next join.
    """

    format: Literal[1, 2]
    group: _Id
    key: _Id
    machine: str
    url: str
    store: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{32}$")]
    progress: tuple[int, int, int]
    reset: bool


class MoveRecord(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The record of an unfinished move of a node's logs from the store ``source`` to ``target``.

    `mosaik.admin.move` explains the phases.

    Attributes:
        source_digest: A hash of the source's own id, and of its logs as they were copied.
        target_id: The id of the store that the move found empty, in hex.
    """

    phase: Literal["copying", "switched", "deleting"]
    source: str
    source_digest: _Id
    target: str
    target_id: str


class _Listing:
    """A cache of the file names in a manifest directory, so that each open log need not list it again.

    ``names`` is complete for the directory's inode and modification time in ``stamp``, but some of the
    files may have been removed.
    """

    def __init__(self) -> None:
        self.stamp: tuple[int, int] | None = None
        self.names: frozenset[str] = frozenset()
        self.lock: Final = ForkSafeLock()


_listings: Final[WeakValueDictionary[Path, _Listing]] = WeakValueDictionary()


class Manifest:
    """A data directory's record of which store holds each of the node's logs.

    Methods raise `StorageUnavailable` or `StorageFull` if a file cannot be read or written, and
    `StorageMismatch` for an entry of an earlier format.
    """

    def __init__(self, data_dir: Path) -> None:
        self.data_dir: Final = data_dir
        self._directory: Final = data_dir / _DIRECTORY
        self.move_path: Final = self._directory / "move"
        self._listing: Final = _listings.setdefault(self._directory, _Listing())
        self._prefix: Final = StorageURL.from_path("", data_dir.absolute()).text() + "/"

    def get(self, identity: LogIdentity) -> ManifestEntry | None:
        """Return the entry of the log with this identity's key and state machine, if there is one."""
        return self._read(self._path(identity.key.hex(), identity.components.get("machine", "")))

    def with_key(self, key: bytes) -> list[ManifestEntry]:
        """Return the entries of all logs whose group key has the identifier ``key``. Raises like `get`."""
        entries = map(self._read, self._files(f"{key.hex()[:32]}-"))
        return [entry for entry in entries if entry is not None]

    def entries(self) -> list[ManifestEntry]:
        """Return all readable entries. A corrupt one is skipped, so that it stops only its own group."""
        found: list[ManifestEntry] = []
        for path in self._files(""):
            with suppress(UnexpectedStore):
                if (entry := self._read(path)) is not None:
                    found.append(entry)
        return found

    def put(self, entry: ManifestEntry) -> None:
        """Write an entry durably, replacing the one with the same key and state machine."""
        entry = msgspec.structs.replace(entry, url=self._stored(entry.url))
        self._write(self._path(entry.key, entry.machine), entry)

    def _write(self, path: Path, content: ManifestEntry | MoveRecord) -> None:
        draft = path.with_suffix(".tmp")
        with _translate_errors(path, "written"), self._adding(path.name):
            make_directory(self._directory)
            with write_synced(draft) as file:
                file.write(msgspec.json.encode(content) + b"\n")
                file.flush()
                # The node's user must still be able to use a file that root wrote.
                if is_root():
                    owner = self._directory.stat()
                    with suppress(PermissionError):
                        copy_owner(owner, file.fileno())
            rename_synced(draft, path)

    def restore(self, entry: ManifestEntry) -> list[Path]:
        """Write an entry again if its file is lost or differs. Return a list with the file if so."""
        path = self._path(entry.key, entry.machine)
        with suppress(UnexpectedStore):
            if self._read(path) == entry:
                return []
        self.put(entry)
        return [path]

    def remove(self, entry: ManifestEntry) -> None:
        """Delete an entry that another one has superseded."""
        self._remove(self._path(entry.key, entry.machine))

    def remove_unchanged(self, entries: Iterable[ManifestEntry]) -> None:
        """Delete entries with the files beside them, except one that has changed since it was read.

        The deletion is not synced.
        """
        beside: defaultdict[str, list[Path]] = defaultdict(list)
        for path in self._files("", (".configured", ".copied", _NAME)):
            beside[path.name.partition(".")[0]].append(path)
        for entry in entries:
            path = self._path(entry.key, entry.machine)
            # Every write holds this lock, so a join cannot come between the comparison and the deletion.
            with _translate_errors(path, "removed"), self._listing.lock:
                if self._read(path) == entry:
                    for each in (*beside[path.stem], path):
                        each.unlink(missing_ok=True)

    def mark_reset(self, entry: ManifestEntry) -> None:
        """Record that a log was given up on purpose, so that its group may once start with an empty log."""
        if not entry.reset:
            self.put(msgspec.structs.replace(entry, reset=True))

    def rebind(self, old: LogIdentity, new: LogIdentity) -> None:
        """Move a log's entry to the identity that `mosaik log rebind` gave the log."""
        if (entry := self.get(old)) is None:
            return
        key, machine = new.key.hex(), new.components.get("machine", "")
        self.put(msgspec.structs.replace(entry, group=new.group.hex(), key=key, machine=machine))
        if (key, machine) != (entry.key, entry.machine):
            self.remove(entry)

    def mark_copied(self, logs: Iterable[LogIdentity]) -> None:
        """Record durably that these logs were copied, so that another store may be just as up to date."""
        marks = [self._mark(each) for each in logs if self.get(each) is not None]
        with _translate_errors(self._directory, "written"):
            for mark in marks:
                with self._adding(mark.name), suppress(FileExistsError):
                    mark.touch(0o600, exist_ok=False)
            if marks:
                sync_directory(self._directory)

    def is_copied(self, identity: LogIdentity) -> bool:
        """Return True if another store may hold an up-to-date copy of this log; see `mark_copied`."""
        with _translate_errors(self._directory, "read"):
            return exists(self._mark(identity))

    def unmark_copied(self, identity: LogIdentity) -> None:
        """Remove the record that a log was copied, once its recorded progress is ahead of every copy.

        A failure is ignored, because a record that stays does no harm.
        """
        with suppress(OSError):
            self._mark(identity).unlink()

    def set_configured(self, entry: ManifestEntry, *, is_configured: bool) -> None:
        """Record whether the configuration, rather than the program, chose a log's store.

        The record is not synced, because each join writes it again.
        """
        path = self._configured_mark(entry)
        with suppress(OSError):  # Without the mark, a move only waits for a join.
            if not is_configured:
                path.unlink()
            else:
                with self._adding(path.name), suppress(FileExistsError):
                    path.touch(0o600, exist_ok=False)

    def is_configured(self, entry: ManifestEntry) -> bool:
        """Return True if it is recorded that the configuration, and not the program, chose a log's store."""
        with _translate_errors(self._directory, "read"):
            return exists(self._configured_mark(entry))

    def _configured_mark(self, entry: ManifestEntry) -> Path:
        return self._path(entry.key, entry.machine).with_suffix(".configured")

    def put_name(self, identity: LogIdentity, name: str) -> None:
        """Record the name of a log's group, of at most 64 bytes, in place of an earlier one.

        The record is not synced, because each join writes it again.
        """
        path = self._mark(identity).with_suffix(f".{name.encode().hex()}{_NAME}")
        if self.name(identity) != name:  # Its section of the configuration may have been renamed.
            self.remove_name(identity)
        with _translate_errors(path, "written"), self._adding(path.name), suppress(FileExistsError):
            path.touch(0o600, exist_ok=False)

    def name(self, identity: LogIdentity) -> str:
        """Return the name of a log's group, or an empty string if no readable one is recorded."""
        with suppress(StorageUnavailable, ValueError):
            for path in filter(exists, self._name_files(identity)):
                return bytes.fromhex(path.name.split(".")[1]).decode()
        return ""

    def remove_name(self, identity: LogIdentity) -> None:
        """Delete the recorded group name of a deleted log. A failure is harmless, and is ignored."""
        with suppress(StorageUnavailable, OSError):
            for path in self._name_files(identity):
                path.unlink()

    def _name_files(self, identity: LogIdentity) -> list[Path]:
        return self._files(f"{self._mark(identity).stem}.", _NAME)

    def move(self) -> MoveRecord | None:
        """Return the record of an unfinished move of the logs to another store, or None."""
        if (content := _content_of(self.move_path)) is None:
            return None
        try:
            record = msgspec.json.decode(content, type=MoveRecord)
        except (ValueError, msgspec.DecodeError) as error:
            raise UnexpectedStore(
                f"{self.move_path} records an unfinished move, but it is corrupt or was written by a "
                f"newer mosaik ({error}). Delete the file; both stores then stay",
                found="a corrupt record of a move",
            ) from error
        source, target = self._loaded(record.source), self._loaded(record.target)
        return msgspec.structs.replace(record, source=source, target=target)

    def put_move(self, record: MoveRecord) -> None:
        """Durably write the record of an unfinished move of the logs to another store."""
        source, target = self._stored(record.source), self._stored(record.target)
        self._write(self.move_path, msgspec.structs.replace(record, source=source, target=target))

    def remove_move(self) -> None:
        """Durably delete the record of an unfinished move of the logs to another store."""
        self._remove(self.move_path)

    def _remove(self, path: Path) -> None:
        with _translate_errors(path, "removed"):
            path.unlink(missing_ok=True)
            sync_directory(self._directory)

    def _stored(self, location: str) -> str:
        return location.replace(self._prefix, _DATA_DIR, 1)

    def _loaded(self, stored: str) -> str:
        return stored.replace(_DATA_DIR, self._prefix, 1)

    def _mark(self, identity: LogIdentity) -> Path:
        return self._path(identity.key.hex(), identity.machine).with_suffix(".copied")

    def _path(self, key: str, machine: str) -> Path:
        digest = blake2s(machine.encode(), digest_size=8).hexdigest()
        return self._directory / f"{key[:32]}-{digest}.json"

    def _files(self, prefix: str, suffix: str | tuple[str, ...] = ".json") -> list[Path]:
        listing = self._listing
        with _translate_errors(self._directory, "read"), listing.lock:
            if (stamp := self._stamp()) is None:
                return []
            if stamp != listing.stamp:
                listing.names = frozenset(path.name for path in self._directory.iterdir())
                listing.stamp = stamp
            names = sorted([name for name in listing.names if name.startswith(prefix)])
        return [self._directory / name for name in names if name.endswith(suffix)]

    @contextmanager
    def _adding(self, name: str) -> Generator[None]:
        """Add ``name`` to the cached directory listing after the ``with`` block has written that file."""
        listing = self._listing
        with listing.lock:
            known, listing.stamp = listing.stamp, None
            is_complete = known is not None and known == self._stamp()
            yield
            if is_complete:
                listing.names |= {name}
                listing.stamp = self._stamp()

    def _stamp(self) -> tuple[int, int] | None:
        try:
            status = self._directory.stat()
        except FileNotFoundError:
            return None
        return status.st_ino, status.st_mtime_ns

    def _read(self, path: Path) -> ManifestEntry | None:
        if (content := _content_of(path)) is None:
            return None
        try:
            entry = msgspec.json.decode(content, type=ManifestEntry)
        except (ValueError, msgspec.DecodeError) as error:
            raise UnexpectedStore(
                f"{path} records which store holds this group's log, but it is corrupt or was written by "
                f"a newer mosaik ({error}). Make sure that the node is configured with the right store "
                "and that its volume is mounted, then delete the file; the next start writes it again",
                found="a corrupt manifest entry",
            ) from error
        if entry.format < FORMAT:
            raise old_data_error(f"the data directory {self.data_dir}")
        return msgspec.structs.replace(entry, url=self._loaded(entry.url))


def _content_of(path: Path) -> bytes | None:
    with _translate_errors(path, "read"):
        try:
            with when_unused(lambda: path.open("rb")) as file:
                return file.read(_MAX_SIZE)
        except FileNotFoundError:
            return None


@contextmanager
def _translate_errors(path: Path, verb: str) -> Generator[None]:
    try:
        yield
    except OSError as error:
        full = error.errno in {errno.ENOSPC, errno.EDQUOT}
        raise (StorageFull if full else StorageUnavailable)(
            f"the manifest {path} cannot be {verb}: {error.strerror}; the node needs a writable data "
            "directory with free space"
        ) from error
