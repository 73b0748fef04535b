"""Writing a backup's bytes into a file, off the event loop: there whole or not at all.

"Backups: one file that holds logs, whatever backend they came from.

Theory of operation
-------------------
A backup is not a copy of an engine's files. Those can be opened, and then a replica answers for what it has
forgotten; and they carry damage along. It is a stream of *frames* that no node can run on::

    "MSKB", format (2 bytes)
    length (4) ‖ CRC-32 of the rest (4) ‖ kind (1) ‖ body      again and again
      H  who made it, when, and from which store: MessagePack
      L  a log without its entries (`LogHeader`): MessagePack; its entries follow
      E  a run of sealed entries, as they lie in every log
      Z  the end: how many entries there were, and BLAKE3 of all that came before this frame

What is read from the store is verified entry by entry, and so is what is read from a backup. One that was cut
short has no end, and is refused.

A backup of a running node holds each log up to its commit index: what is committed never changes, so reading
it in slices between the node's own writes gives one state and stops nobody, on any backend.
"""

from __future__ import annotations

import asyncio
import errno
import os
import struct
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, BinaryIO, Final, NamedTuple, Protocol, TypeVar, cast
from zlib import crc32

import msgspec
from blake3 import blake3

from mosaik._util.fs import sync_directory
from mosaik._version import __version__
from mosaik.admin.copy import (
    LogHeader,
    ProgressCallback,
    follow,
    intact_header,
    read_header,
    require_finished,
)
from mosaik.admin.progress import ProgressTracker, log_warning, no_progress
from mosaik.errors import (
    CodecError,
    ConfigError,
    CorruptEntry,
    StorageFormatTooNew,
    StorageFull,
    StorageUnavailable,
)
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.entry import Corruption, Entry, join_sealed, split_sealed
from mosaik.primitives.hard_state import LogId
from mosaik.primitives.ids import short
from mosaik.storage.contract import GroupLog
from mosaik.storage.offline import as_engine_store, open_offline
from mosaik.storage.store.maintenance import (
    inspect_log,
    scan_inspected_log,
    survey_logs,
)
from mosaik.storage.store.store import EngineStore

__all__ = [
    "BackupResult",
    "back_up_store",
    "BACKUP_FORMAT",
    "BackupContents",
    "BackupHeader",
    "BackupTrailer",
    "BlockingRunner",
    "backup_path",
    "check_backup",
    "is_backup",
    "read_backup",
    "read_runs",
    "stream_backup",
    "truncate_header",
    "write_backup",
]


_NO_ROOM: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


def backup_path(target: Path, peer: bytes, now: datetime | None = None) -> Path:
    """The file that a backup goes to: the target, or in a directory one named after node and time.

    Raises:
        ConfigError: the target is ``-``, by which people mean the standard output.
    """
    if target.name == "-":
        raise ConfigError("a backup is not written to standard output; name a file or a directory")
    if not target.is_dir():
        return target
    moment = (now or datetime.now(UTC)).strftime("%Y%m%dT%H%M%SZ")
    return target / f"mosaik-{short(peer)}-{moment}.backup"


async def write_backup(
    path: Path, pieces: AsyncIterator[bytes], report: ProgressCallback | None = None
) -> int:
    """Writes a backup's bytes into a file that was not there, readable by its owner alone.

    Args:
        path: the file. While it is written its name ends with ``.part``.
        pieces: the bytes.
        report: is called with the number of bytes written since the last call.

    Returns:
        Its size.

    Raises:
        StorageUnavailable: there is such a file, or it cannot be written. `StorageFull`: no room for it.
        Whatever the pieces raise; then nothing is left behind.
    """
    partial = path.with_name(path.name + ".part")
    try:
        if await asyncio.to_thread(path.exists):
            raise _taken(path)
        return await _write(partial, path, pieces, report)
    except FileExistsError as error:
        raise StorageUnavailable(
            f"{partial} is there: another backup is being written, or one was killed; remove it if "
            f"nobody is writing it"
        ) from error
    except OSError as error:
        if error.errno in _NO_ROOM:
            raise StorageFull(f"there is no room for the backup at {path}") from error
        raise StorageUnavailable(f"{path} cannot be written: {error.strerror or error}") from error


async def _write(
    partial: Path, path: Path, pieces: AsyncIterator[bytes], report: ProgressCallback | None
) -> int:
    import aiofiles

    size = 0
    async with aiofiles.open(partial, "xb", opener=_open_for_owner) as file:
        try:
            async for piece in pieces:
                await file.write(piece)
                size += len(piece)
                if report is not None:
                    report(len(piece))
            await file.flush()
            await asyncio.to_thread(_publish, file.fileno(), partial, path)
        except BaseException:  # a cancellation, too, leaves no part of a backup
            await asyncio.to_thread(partial.unlink, missing_ok=True)
            raise
    return size


def _taken(path: Path) -> StorageUnavailable:
    return StorageUnavailable(f"{path} is there already; a backup is never written over another")


def _open_for_owner(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


def _publish(descriptor: int, partial: Path, path: Path) -> None:
    """Syncs the file, gives it its name, which nothing may have got meanwhile, and syncs the name."""
    os.fsync(descriptor)
    try:
        # Unlike a rename, a link replaces nothing.
        os.link(partial, path)
    except FileExistsError as error:
        raise _taken(path) from error
    except OSError as error:
        # Some file systems, such as FAT, have no links. There the last look is all that can be done.
        if path.exists():
            raise _taken(path) from error
        partial.rename(path)
    else:
        partial.unlink()
    sync_directory(path.parent)


T = TypeVar("T")

BACKUP_FORMAT: Final = 1
_MAGIC: Final = b"MSKB"
_FILE_HEAD: Final = struct.Struct(">4sH")
_FRAME_HEAD: Final = struct.Struct(">IIB")
_HEAD, _LOG, _ENTRIES, _END = b"HLEZ"
#: Sealed bytes that are asked of a store at a time: what verifying takes about two milliseconds.
_SLICE: Final = 128 * 1024
#: No frame is longer: a run is a slice, unless one entry is longer; a head may name many terms.
_MAX_FRAME: Final = 64 * 1024 * 1024


class BackupHeader(msgspec.Struct, frozen=True, array_like=True):
    """What a backup says of itself.

    Attributes:
        made_ms: when it was made, milliseconds since 1970.
        version: of the mosaik that made it.
        url: the store that it is of.
        peer: the node that the store belongs to.
        hot: the node was running; then it holds what was committed, else the whole logs.
    """

    made_ms: int
    version: str
    url: str
    peer: bytes
    hot: bool


class BackupTrailer(msgspec.Struct, frozen=True, array_like=True):
    """The last frame.

    Attributes:
        entries: how many there are in all logs.
        digest: BLAKE3 of the file up to this frame.
    """

    entries: int
    digest: bytes


_heads: Final[Codec[BackupHeader]] = Codec(BackupHeader, limit=1024 * 1024)
_logs: Final[Codec[LogHeader]] = Codec(LogHeader, limit=_MAX_FRAME)
_ends: Final[Codec[BackupTrailer]] = Codec(BackupTrailer, limit=1024)


class BlockingRunner(Protocol):
    """Does something that blocks elsewhere, such as on a store's own thread."""

    def __call__(self, work: Callable[[], T], /) -> Awaitable[T]: ...


# -- making one -------------------------------------------------------------------------------------


def _frame(kind: int, body: bytes) -> bytes:
    rest = bytes([kind]) + body
    return _FRAME_HEAD.pack(len(body), crc32(rest), kind) + body


def truncate_header(head: LogHeader, tail: LogId) -> LogHeader:
    """What the log's head would be if the log ended there."""
    hard, index = head.hard_state, tail.index

    def reached(at: int) -> int:
        return at if at <= index else 0

    hard = msgspec.structs.replace(
        hard,
        configs=tuple(at for at in hard.configs if at <= index),
        bootstrapped=reached(hard.bootstrapped),
        first_command=reached(hard.first_command),
        abandon=reached(hard.abandon),
    )
    starts = tuple(start for start in head.term_starts if start[0] <= index)
    return msgspec.structs.replace(head, hard_state=hard, tail=tail, term_starts=starts)


async def stream_backup(
    head: BackupHeader, logs: Sequence[tuple[LogHeader, GroupLog[Any]]], call: BlockingRunner
) -> AsyncIterator[bytes]:
    """The bytes of a backup, a frame at a time.

    Args:
        head: what it says of itself.
        logs: what of which log it is to hold.
        call: runs what blocks.

    Raises:
        CorruptEntry: an entry is damaged, or is gone since the log's head was taken.
    """
    digest = blake3()
    count = 0

    def hashed(piece: bytes) -> bytes:
        digest.update(piece)
        return piece

    yield hashed(_FILE_HEAD.pack(_MAGIC, BACKUP_FORMAT))
    yield hashed(_frame(_HEAD, _heads.encode(head)))
    for log_head, log in logs:
        yield hashed(_frame(_LOG, _logs.encode(log_head)))
        before = log_head.last_pruned
        while before.index < log_head.tail.index:
            run = await call(_reading(log, before.index + 1, log_head.tail.index))
            before = follow(before, run)
            count += len(run)
            yield hashed(_frame(_ENTRIES, join_sealed(run)))
        if before != log_head.tail:
            raise CorruptEntry(before.index, "it is not the entry with which the log ends")
    yield _frame(_END, _ends.encode(BackupTrailer(count, digest.digest())))


def _reading(log: GroupLog[Any], first: int, last: int) -> Callable[[], list[Entry[Any]]]:
    return lambda: log.get_range(first, last, limit=_SLICE)


# -- reading one ------------------------------------------------------------------------------------

Piece = BackupHeader | LogHeader | list[Entry[Any]] | BackupTrailer


class BackupContents(NamedTuple):
    """What a backup holds, all of it read and found good.

    Attributes:
        head: what it says of itself.
        logs: its logs, without their entries.
        size: of the file, in bytes.
    """

    head: BackupHeader
    logs: tuple[LogHeader, ...]
    size: int


def is_backup(path: Path) -> bool:
    """Whether there is a file that begins as backups do."""
    try:
        with path.open("rb") as file:
            return file.read(len(_MAGIC)) == _MAGIC
    except OSError:
        return False


def check_backup(path: Path, report: ProgressCallback | None = None) -> BackupContents:
    """Reads all of a backup.

    Args:
        report: is called with the number of entries that were read since the last call.

    Raises:
        CorruptEntry: it is damaged or cut short. `StorageFormatTooNew`. `StorageUnavailable`: it cannot be
            read, or is no backup.
    """
    heads: list[BackupHeader] = []
    logs: list[LogHeader] = []
    for piece in read_backup(path):
        if isinstance(piece, BackupHeader):
            heads.append(piece)
        elif isinstance(piece, LogHeader):
            logs.append(piece)
        elif isinstance(piece, list) and report is not None:
            report(len(piece))
    return BackupContents(heads[0], tuple(logs), path.stat().st_size)


def read_runs(path: Path, head: LogHeader) -> Iterator[list[Entry[Any]]]:
    """The entries of one log of a backup. Raises as `check_backup`."""
    ours = False
    for piece in read_backup(path):
        if isinstance(piece, LogHeader):
            ours = piece.identity.group == head.identity.group
        elif isinstance(piece, list) and ours:
            yield piece


def read_backup(path: Path) -> Iterator[Piece]:
    """Everything that is in a backup, in order, each piece verified as far as it goes.

    Only after the last piece it is certain that nothing is missing. Raises as `check_backup`.
    """
    try:
        with path.open("rb") as file:
            yield from _Reader(file, str(path)).pieces()
    except OSError as error:
        raise StorageUnavailable(f"the backup {path} cannot be read: {error.strerror}") from error


class _Reader:
    """Goes through a file once."""

    def __init__(self, file: BinaryIO, name: str) -> None:
        self._file = file
        self._name = name
        self._digest = blake3()
        self._log: LogHeader | None = None
        self._end = LogId()
        self._count = 0

    def pieces(self) -> Iterator[Piece]:
        self._read_file_head()
        kind, body = self._frame()
        if kind != _HEAD:
            raise self._damaged("it does not say what it is")
        yield self._decoded(_heads, body)
        while True:
            kind, body = self._frame()
            if kind == _LOG:
                self._finish_log()
                self._log = head = self._decoded(_logs, body)
                self._end = head.last_pruned
                yield head
            elif kind == _ENTRIES:
                yield self._run(body)
            elif kind == _END:
                self._finish_log()
                yield self._finish(self._decoded(_ends, body))
                return
            else:
                raise self._damaged(f"it holds a frame of unknown kind {kind}")

    def _read_file_head(self) -> None:
        head = self._file.read(_FILE_HEAD.size)
        if len(head) < _FILE_HEAD.size or not head.startswith(_MAGIC):
            raise StorageUnavailable(f"{self._name} is not a backup of mosaik")
        version = _FILE_HEAD.unpack(head)[1]
        if version > BACKUP_FORMAT:
            raise StorageFormatTooNew(
                f"the backup {self._name} has format {version}; this mosaik reads up to {BACKUP_FORMAT}. "
                f"Install the newer version that made it"
            )
        self._digest.update(head)

    def _frame(self) -> tuple[int, bytes]:
        head = self._file.read(_FRAME_HEAD.size)
        if len(head) < _FRAME_HEAD.size:
            raise self._damaged("it is cut short")
        length, checksum, kind = _FRAME_HEAD.unpack(head)
        if length > _MAX_FRAME:
            raise self._damaged(f"a frame of {length} bytes")
        body = self._file.read(length)
        if len(body) < length:
            raise self._damaged("it is cut short")
        if crc32(bytes([kind]) + body) != checksum:
            raise self._damaged("a frame fails its checksum")
        if kind != _END:
            self._digest.update(head)
            self._digest.update(body)
        return kind, body

    def _decoded(self, codec: Codec[T], body: bytes) -> T:
        try:
            return codec.decode(body)
        except CodecError as error:
            raise self._damaged(str(error)) from error

    def _run(self, body: bytes) -> list[Entry[Any]]:
        if self._log is None:
            raise self._damaged("it holds entries of no log")
        try:
            run = split_sealed(body, first=self._end.index + 1)
        except Corruption as damage:
            raise self._damaged(damage.reason, damage.index) from damage
        try:
            self._end = follow(self._end, run)
        except CorruptEntry as error:
            raise self._damaged(error.reason, error.index) from error
        self._count += len(run)
        return run

    def _finish_log(self) -> None:
        if self._log is not None and self._end != self._log.tail:
            group = short(self._log.identity.group)
            raise self._damaged(f"group {group} does not end as it should", self._end.index + 1)

    def _finish(self, end: BackupTrailer) -> BackupTrailer:
        if end.digest != self._digest.digest() or end.entries != self._count:
            raise self._damaged("it is not what was written")
        if self._file.read(1):
            raise self._damaged("something follows its end")
        return end

    def _damaged(self, what: str, index: int = 0) -> CorruptEntry:
        return CorruptEntry(index, f"the backup {self._name} is damaged: {what}")


# -- backing up a stopped node ----------------------------------------------------------------------


class BackupResult(NamedTuple):
    """A backup's path, its size in bytes, and the logs in it."""

    path: Path
    size: int
    logs: list[LogHeader]


def back_up_store(
    url: str,
    target: Path,
    *,
    data_dir: Path | None = None,
    salvage: bool = False,
    progress: ProgressTracker = no_progress,
    warn: Callable[[str], None] = log_warning,
) -> BackupResult:
    """Write all logs of a stopped node to a backup file. Blocks, and runs its own event loop.

    Args:
        url: A storage URL, or a bare backend name together with ``data_dir``.
        target: A file that does not exist yet, or a directory in which to create one.
        data_dir: The node's data directory.
        salvage: Back up a corrupt log up to its first corrupt entry, instead of failing. Later entries
            are omitted even if they were acknowledged.
        progress: Receives the phase "backing up".
        warn: Called with each corruption and truncation while salvaging.

    Raises:
        ConfigError: The store has no logs.
        CorruptEntry: A log is corrupt and cannot be salvaged, or is an incomplete copy.
        StorageUnavailable: The store cannot be opened, or the file exists or cannot be written.
    """
    with open_offline(url, data_dir=data_dir) as store:
        redacted = store.describe().url
        if salvage:
            engine = as_engine_store(store)
            logs = [_salvage(engine, group, warn) for group, _ in survey_logs(engine)]
        else:
            logs = [(read_header(each, log := store.log(each)), log) for each in store.logs()]
        headers = [header for header, _ in logs]
        if not headers:
            raise ConfigError(f"{redacted} holds no logs")
        require_finished(headers, redacted)
        peer = headers[0].identity.peer
        path = backup_path(target.absolute(), peer)
        backup_header = BackupHeader(
            made_ms=time.time_ns() // 1_000_000,
            version=__version__,
            url=redacted,
            peer=peer,
            hot=False,
        )
        with progress("backing up", sum(header.count for header in headers)) as advance:
            chunks = stream_backup(backup_header, logs, _inline_runner(advance))
            size = asyncio.run(write_backup(path, chunks))
    return BackupResult(path, size, headers)


def _inline_runner(advance: Callable[[int], None]) -> BlockingRunner:
    """Return a runner that reads on the event loop, which has no other work, and counts the entries."""

    async def run(work: Callable[[], T]) -> T:
        result = work()
        entries: object = result
        if isinstance(entries, list):
            advance(len(cast("list[object]", entries)))
        return result

    return run


def _salvage(
    store: EngineStore, group: bytes, warn: Callable[[str], None]
) -> tuple[LogHeader, GroupLog[Any]]:
    """Return a log, with a header that ends before its first corrupt entry.

    Raises:
        CorruptEntry: The log lost more than entries, or its first entry is corrupt.
    """
    inspected = inspect_log(store, group)
    log, url = inspected.log, store.describe().url
    header = intact_header(log.identity, log)
    findings = list(scan_inspected_log(inspected))
    if inspected.error is not None or (inspected.loss and not inspected.repair_end):
        # The last entries may be ones that were truncated and replaced by acknowledged entries.
        reasons = "; ".join(finding.reason for finding in findings if not finding.first)
        raise CorruptEntry(
            0, f"cannot tell which entries of this log are valid: {reasons}", url=url
        )
    first_corrupt = next((finding.first for finding in findings if finding.first), 0)
    end = header.tail
    if 0 < first_corrupt <= end.index:
        last = log.get(first_corrupt - 1)
        end = (
            LogId(last.term, last.index, last.checksum) if last is not None else header.last_pruned
        )
    # Truncate in any case: the hard state may refer to entries beyond the intact end.
    header = truncate_header(header, end)
    for finding in findings:
        warn(f"group {short(group)}: {finding}")
    if first_corrupt:
        if not header.count:
            raise CorruptEntry(first_corrupt, "no intact entry precedes the corruption", url=url)
        warn(f"group {short(group)}: the backup ends at entry {header.tail.index}")
    return header, log
