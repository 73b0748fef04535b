"""Write and read backups: one file that holds the logs of a store, independent of its backend.

Theory of operation
-------------------
A backup is deliberately not a copy of an engine's files. A node could be started on such a copy,
and would act as the original replica without its later votes and entries. A file copy also carries
corruption along unnoticed. Instead, a backup is a stream of *frames* that no node can run on::

    "MSKB", format (2 bytes)
    then repeatedly: length (4) ‖ CRC-32 of kind and body (4) ‖ kind (1) ‖ body

      H  the `BackupHeader`, as MessagePack
      L  a `LogHeader`, as MessagePack; the log's snapshot and then its entries follow
      S  a piece of the snapshot file that the log header names, exactly as it is stored
      E  a run of sealed entries, exactly as they are stored
      Z  the `BackupTrailer`: the number of entries, and BLAKE3 of everything before this frame

Every entry is verified when it is read from the store, and again when it is read from the backup. A
truncated backup has no trailer and is refused. The same holds for snapshots. Format 1 has no S frames.

A backup of a running node holds each log up to its commit index. Committed entries never change, so
reading them in slices between the node's own writes gives a consistent result without blocking the
node.
"""

from __future__ import annotations

import asyncio
import errno
import functools
import os
import struct
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, aclosing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, BinaryIO, Final, NamedTuple, Protocol, TypeVar, cast
from zlib import crc32

import msgspec
from blake3 import blake3

from mosaik._util.fs import sync_directory
from mosaik._util.threads import run_in_thread
from mosaik._version import __version__
from mosaik.admin.backup_url import parse_location, upload_backup
from mosaik.admin.copy import LogHeader, intact_header, read_header, require_finished, verify_run
from mosaik.admin.progress import ProgressCallback, ProgressTracker, log_warning, no_progress
from mosaik.admin.snapshots import SnapshotFiles, no_snapshot_error, run_blocking
from mosaik.errors import (
    CodecError,
    ConfigError,
    CorruptEntry,
    InvalidSnapshot,
    StorageFormatTooNew,
    StorageFull,
    StorageUnavailable,
)
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.entry import Corruption, Entry, join_sealed, split_sealed
from mosaik.primitives.hard_state import LogId, SnapshotRef
from mosaik.primitives.ids import short
from mosaik.storage.contract import GroupLog, LogIdentity
from mosaik.storage.offline import as_engine_store, open_offline
from mosaik.storage.snapshots import SnapshotArchive
from mosaik.storage.snapshots.format import Decoder
from mosaik.storage.store.maintenance import (
    inspect_log,
    scan_inspected_log,
    survey_logs,
)
from mosaik.storage.store.state import starts_from
from mosaik.storage.store.store import EngineStore

T = TypeVar("T")

BACKUP_FORMAT: Final = 2
_MAGIC: Final = b"MSKB"
_PREAMBLE: Final = struct.Struct(">4sH")
_FRAME_HEADER: Final = struct.Struct(">IIB")
_HEADER, _LOG, _SNAPSHOT, _ENTRIES, _TRAILER = b"HLSEZ"
#: Bytes of entries that are read from a store at a time. Verifying them takes about two
#: milliseconds.
_SLICE: Final = 128 * 1024
#: The maximum frame length in bytes. It allows for one large entry, or a log header with many
#: terms.
_MAX_FRAME: Final = 64 * 1024 * 1024
_DISK_FULL: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


class BackupHeader(msgspec.Struct, frozen=True, array_like=True):
    """The first frame of a backup, which says where it came from.

    Attributes:
        made_ms: The creation time, in milliseconds since the Unix epoch.
        version: The version of mosaik that wrote the backup.
        url: The URL of the source store.
        peer: The peer id of the store's node.
        hot: Whether the node was running. If so, the backup holds only committed entries.
    """

    made_ms: int
    version: str
    url: str
    peer: bytes
    hot: bool


class BackupTrailer(msgspec.Struct, frozen=True, array_like=True):
    """The last frame of a backup.

    Attributes:
        entries: The total number of entries in all logs.
        digest: The BLAKE3 hash of the file up to this frame.
    """

    entries: int
    digest: bytes


_header_codec: Final[Codec[BackupHeader]] = Codec(BackupHeader, limit=1024 * 1024)
_log_codec: Final[Codec[LogHeader]] = Codec(LogHeader, limit=_MAX_FRAME)
_trailer_codec: Final[Codec[BackupTrailer]] = Codec(BackupTrailer, limit=1024)


class BlockingRunner(Protocol):
    """A function that runs blocking work off the event loop, for example on the store's own thread."""

    def __call__(self, work: Callable[[], T], /) -> Awaitable[T]: ...


# -- encoding --------------------------------------------------------------------------------------


def _frame(kind: int, body: bytes) -> bytes:
    rest = bytes([kind]) + body
    return _FRAME_HEADER.pack(len(body), crc32(rest), kind) + body


def truncate_header(header: LogHeader, last_id: LogId) -> LogHeader:
    """Return the header that the log would have if it ended at ``last_id``."""
    hard_state, index = header.hard_state, last_id.index

    def clip(at: int) -> int:
        return at if at <= index else 0

    hard_state = msgspec.structs.replace(
        hard_state,
        configs=tuple(at for at in hard_state.configs if at <= index),
        bootstrapped=clip(hard_state.bootstrapped),
        first_command=clip(hard_state.first_command),
        abandon=clip(hard_state.abandon),
    )
    starts = tuple(start for start in header.term_starts if start[0] <= index)
    return msgspec.structs.replace(
        header, hard_state=hard_state, last_id=last_id, term_starts=starts
    )


def start_at_snapshot(header: LogHeader, snapshot: SnapshotRef) -> LogHeader:
    """Return the header that the log would have if it were pruned up to ``snapshot``.

    If the log ends before the snapshot, the result ends with the snapshot.
    """
    base, metadata, old = snapshot.last_included, snapshot.metadata, header.hard_state
    configs = [at for at, _ in metadata.configs] + [at for at in old.configs if at > base.index]
    hard_state = msgspec.structs.replace(
        old,
        configs=tuple(configs[-2:]),
        bootstrapped=metadata.bootstrapped or old.bootstrapped,
        first_command=metadata.first_command or old.first_command,
        abandon=metadata.abandon or old.abandon,
    )
    if header.last_id.index <= base.index:
        return LogHeader(header.identity, hard_state, base, base, (), snapshot)
    starts = starts_from(header.term_starts, base.index + 1)
    return LogHeader(header.identity, hard_state, base, header.last_id, starts, snapshot)


async def stream_backup(
    header: BackupHeader,
    logs: Sequence[tuple[LogHeader, GroupLog[Any]]],
    call: BlockingRunner,
    open_archive: Callable[[LogIdentity], AbstractAsyncContextManager[SnapshotArchive]],
) -> AsyncGenerator[bytes, None]:
    """Yield the content of a backup, one frame at a time.

    Args:
        header: The backup's header.
        logs: Each log to include, with a header that says which range of it to read.
        call: Runs the blocking reads.
        open_archive: Opens the archive of a log whose header names a snapshot.

    Raises:
        SnapshotUnavailable, InvalidSnapshot: A log's snapshot is missing or corrupt.
        CorruptEntry: An entry is corrupt, or was removed after the log's header was read.
    """
    digest = blake3()
    count = 0

    def hashed(piece: bytes) -> bytes:
        digest.update(piece)
        return piece

    yield hashed(_PREAMBLE.pack(_MAGIC, BACKUP_FORMAT))
    yield hashed(_frame(_HEADER, _header_codec.encode(header)))
    for log_header, log in logs:
        _require_snapshot(log_header)
        yield hashed(_frame(_LOG, _log_codec.encode(log_header)))
        if (ref := log_header.snapshot) is not None:
            identity = log_header.identity
            async with open_archive(identity) as archive, aclosing(archive.read_raw(ref)) as blocks:
                decoder = _decoder(identity, ref, archive.store.url)
                async for block in blocks:
                    await run_in_thread(functools.partial(_decode_block, decoder, block))
                    for start in range(0, len(block), _SLICE):
                        yield hashed(_frame(_SNAPSHOT, block[start : start + _SLICE]))
                decoder.finish()
        previous = log_header.last_pruned
        while previous.index < log_header.last_id.index:
            run = await call(_slice_reader(log, previous.index + 1, log_header.last_id.index))
            previous = verify_run(previous, run)
            count += len(run)
            yield hashed(_frame(_ENTRIES, join_sealed(run)))
        if previous != log_header.last_id:
            raise CorruptEntry(previous.index, "it is not the log's expected last entry")
    yield _frame(_TRAILER, _trailer_codec.encode(BackupTrailer(count, digest.digest())))


def _require_snapshot(header: LogHeader) -> None:
    """Refuse a pruned log whose snapshot does not cover the pruned entries."""
    covered = header.snapshot.last_included.index if header.snapshot is not None else 0
    if covered < header.last_pruned.index:
        raise no_snapshot_error(header.identity, header.last_pruned.index)


def _decoder(identity: LogIdentity, ref: SnapshotRef, url: str = "") -> Decoder:
    return Decoder(ref.name, url=url, group=bytes(identity.group), expected=ref)


def _decode_block(decoder: Decoder, block: bytes) -> None:
    decoder.feed(block)
    while decoder.has_record():
        decoder.record()


def _slice_reader(log: GroupLog[Any], first: int, last: int) -> Callable[[], Sequence[Entry[Any]]]:
    return lambda: log.get_range(first, last, limit=_SLICE)


# -- writing the file -------------------------------------------------------------------------------


def backup_path(target: Path, peer: bytes, now: datetime | None = None) -> Path:
    """Return the path of the backup file.

    Args:
        target: A file, which is returned unchanged, or a directory in which to choose a name.
        peer: The node's peer id, for the name.
        now: The time for the name. Defaults to the current time.

    Raises:
        ConfigError: The target is ``-``. Standard output is not supported.
    """
    if target.name == "-":
        raise ConfigError(
            "a backup cannot be written to standard output; name a file or a directory"
        )
    return target / _default_name(peer, now) if target.is_dir() else target


def _default_name(peer: bytes, now: datetime | None = None) -> str:
    timestamp = (now or datetime.now(UTC)).strftime("%Y%m%dT%H%M%SZ")
    return f"mosaik-{short(peer)}-{timestamp}.backup"


async def save_backup(
    target: str | Path,
    peer: bytes,
    pieces: AsyncIterator[bytes],
    report: ProgressCallback | None = None,
) -> tuple[Path | str, int]:
    """Write a backup to a file, a directory or a URL; see `write_backup` and `upload_backup`.

    Returns:
        The backup's path or URL, and its size in bytes.
    """
    location = parse_location(target)
    if not isinstance(location, Path):
        return await upload_backup(location, _default_name(peer), pieces, report)
    path = await asyncio.to_thread(backup_path, location.absolute(), peer)
    return path, await write_backup(path, pieces, report)


async def write_backup(
    path: Path, pieces: AsyncIterator[bytes], report: ProgressCallback | None = None
) -> int:
    """Write a backup to a new file with mode 0600. The file appears complete and synced, or not at
    all.

    Args:
        path: The file to create. Until it is complete, its name has the suffix ``.part``.
        pieces: The content, usually from `stream_backup`. An exception from it propagates.
        report: Called with the number of bytes written since the last call.

    Returns:
        The size of the file in bytes.

    Raises:
        StorageUnavailable: The file exists already or cannot be written.
        StorageFull: The disk is full.
    """
    partial = path.with_name(path.name + ".part")
    try:
        if await asyncio.to_thread(path.exists):
            raise _already_exists(path)
        return await _write(partial, path, pieces, report)
    except FileExistsError as error:
        raise StorageUnavailable(
            f"{partial} exists: another backup is being written, or one was killed; "
            "remove the file if no backup is running"
        ) from error
    except OSError as error:
        if error.errno in _DISK_FULL:
            raise StorageFull(f"there is no space for the backup at {path}") from error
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
        except BaseException:  # also clean up after a cancellation
            await asyncio.to_thread(partial.unlink, missing_ok=True)
            raise
    return size


def _already_exists(path: Path) -> StorageUnavailable:
    return StorageUnavailable(f"{path} exists already; a backup never overwrites a file")


def _open_for_owner(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


def _publish(descriptor: int, partial: Path, path: Path) -> None:
    """Sync the file and give it its final name durably, without replacing a file created meanwhile."""
    os.fsync(descriptor)
    try:
        # Unlike a rename, a link fails if the target exists.
        os.link(partial, path)
    except FileExistsError as error:
        raise _already_exists(path) from error
    except OSError as error:
        # Some file systems, such as FAT, have no hard links. There a small race is unavoidable.
        if path.exists():
            raise _already_exists(path) from error
        partial.rename(path)
    else:
        partial.unlink()
    sync_directory(path.parent)


# -- decoding --------------------------------------------------------------------------------------

#: A decoded frame. `bytes` are a piece of a snapshot.
Piece = BackupHeader | LogHeader | bytes | list[Entry[Any]] | BackupTrailer


class BackupContents(NamedTuple):
    """A summary of a backup that was verified completely.

    Attributes:
        header: The backup's header.
        logs: The header of each log.
        size: The size of the file in bytes.
    """

    header: BackupHeader
    logs: tuple[LogHeader, ...]
    size: int


def is_backup(path: Path) -> bool:
    """Return whether ``path`` is a readable file that starts with the magic bytes of a backup."""
    try:
        with path.open("rb") as file:
            return file.read(len(_MAGIC)) == _MAGIC
    except OSError:
        return False


def check_backup(path: Path, report: ProgressCallback | None = None) -> BackupContents:
    """Read and verify a whole backup.

    Args:
        path: The backup file.
        report: Called with the number of entries read since the last call.

    Raises:
        CorruptEntry: The backup is corrupt or truncated.
        StorageFormatTooNew: A newer version of mosaik wrote it.
        StorageUnavailable: The file cannot be read or is not a backup.
        SnapshotUnavailable: It holds a pruned log without its snapshot.
    """
    headers: list[BackupHeader] = []
    logs: list[LogHeader] = []
    for piece in read_backup(path):
        if isinstance(piece, BackupHeader):
            headers.append(piece)
        elif isinstance(piece, LogHeader):
            logs.append(piece)
        elif isinstance(piece, list) and report is not None:
            report(len(piece))
    return BackupContents(headers[0], tuple(logs), path.stat().st_size)


def read_runs(path: Path, header: LogHeader) -> Iterator[list[Entry[Any]]]:
    """Yield the entries of one log of a backup, in runs. Raises the same errors as `check_backup`."""
    return (piece for piece in _read_log(path, header) if isinstance(piece, list))


def read_snapshot(path: Path, header: LogHeader) -> Iterator[bytes]:
    """Yield the stored bytes of one log's snapshot. Raises the same errors as `check_backup`."""
    return (piece for piece in _read_log(path, header) if isinstance(piece, bytes))


def read_snapshot_chunks(path: Path, header: LogHeader) -> Iterator[bytes]:
    """Yield the chunks of one log's snapshot. Raises the same errors as `check_backup`."""
    if header.snapshot is not None:
        decoder = _decoder(header.identity, header.snapshot)
        for block in read_snapshot(path, header):
            decoder.feed(block)
            while decoder.has_record():
                yield from decoder.record()
        decoder.finish()


def _read_log(path: Path, header: LogHeader) -> Iterator[Piece]:
    selected = False
    for piece in read_backup(path):
        if isinstance(piece, LogHeader):
            selected = piece.identity.group == header.identity.group
        elif selected:
            yield piece


def read_backup(path: Path) -> Iterator[Piece]:
    """Yield the decoded frames of a backup in order, each after it has been verified.

    The backup is known to be complete only after the last frame. Raises the same errors as
    `check_backup`.
    """
    try:
        with path.open("rb") as file:
            yield from _Reader(file, str(path)).pieces()
    except InvalidSnapshot as error:
        raise CorruptEntry(0, f"the backup {path} is corrupt: {error}") from error
    except OSError as error:
        raise StorageUnavailable(f"the backup {path} cannot be read: {error.strerror}") from error


class _Reader:
    """A single verifying pass over a backup file."""

    def __init__(self, file: BinaryIO, name: str) -> None:
        self._file = file
        self._name = name
        self._digest = blake3()
        self._log: LogHeader | None = None
        self._last_id = LogId()
        self._count = 0
        self._format = 0
        self._snapshot: Decoder | None = None

    def pieces(self) -> Iterator[Piece]:
        self._read_preamble()
        kind, body = self._frame()
        if kind != _HEADER:
            raise self._corrupt("it has no header")
        yield self._decode(_header_codec, body)
        while True:
            kind, body = self._frame()
            if kind == _LOG:
                self._finish_log()
                yield self._begin_log(self._decode(_log_codec, body))
            elif kind == _SNAPSHOT:
                if self._snapshot is None:
                    raise self._corrupt("it has a snapshot that no log header names")
                _decode_block(self._snapshot, body)
                yield body
            elif kind == _ENTRIES:
                yield self._run(body)
            elif kind == _TRAILER:
                self._finish_log()
                yield self._finish(self._decode(_trailer_codec, body))
                return
            else:
                raise self._corrupt(f"it has a frame of unknown kind {kind}")

    def _read_preamble(self) -> None:
        header = self._file.read(_PREAMBLE.size)
        if len(header) < _PREAMBLE.size or not header.startswith(_MAGIC):
            raise StorageUnavailable(f"{self._name} is not a backup made by mosaik")
        self._format = version = _PREAMBLE.unpack(header)[1]
        if version > BACKUP_FORMAT:
            raise StorageFormatTooNew(
                f"the backup {self._name} has format {version}, but this version of "
                f"mosaik reads only up to {BACKUP_FORMAT}; upgrade mosaik"
            )
        self._digest.update(header)

    def _frame(self) -> tuple[int, bytes]:
        header = self._file.read(_FRAME_HEADER.size)
        if len(header) < _FRAME_HEADER.size:
            raise self._corrupt("it is truncated")
        length, checksum, kind = _FRAME_HEADER.unpack(header)
        if length > _MAX_FRAME:
            raise self._corrupt(f"a frame has the invalid length {length}")
        body = self._file.read(length)
        if len(body) < length:
            raise self._corrupt("it is truncated")
        if crc32(bytes([kind]) + body) != checksum:
            raise self._corrupt("a frame fails its checksum")
        if kind != _TRAILER:
            self._digest.update(header)
            self._digest.update(body)
        return kind, body

    def _decode(self, codec: Codec[T], body: bytes) -> T:
        try:
            return codec.decode(body)
        except CodecError as error:
            raise self._corrupt(str(error)) from error

    def _run(self, body: bytes) -> list[Entry[Any]]:
        if self._log is None:
            raise self._corrupt("it has entries before the first log header")
        try:
            run = split_sealed(body, first=self._last_id.index + 1)
        except Corruption as corruption:
            raise self._corrupt(corruption.reason, corruption.index) from corruption
        try:
            self._last_id = verify_run(self._last_id, run)
        except CorruptEntry as error:
            raise self._corrupt(error.reason, error.index) from error
        self._count += len(run)
        return run

    def _begin_log(self, header: LogHeader) -> LogHeader:
        if self._format < 2:  # It names a snapshot, but does not hold it.
            header = msgspec.structs.replace(header, snapshot=None)
        _require_snapshot(header)
        ref = header.snapshot
        if ref is not None and ref.last_included.index > header.last_id.index:
            raise self._corrupt("a log ends before its snapshot")
        self._log, self._last_id = header, header.last_pruned
        self._snapshot = _decoder(header.identity, ref) if ref is not None else None
        return header

    def _finish_log(self) -> None:
        if self._snapshot is not None:
            self._snapshot.finish()
        if self._log is not None and self._last_id != self._log.last_id:
            group = short(self._log.identity.group)
            raise self._corrupt(
                f"the log of group {group} does not end with its expected last entry",
                self._last_id.index + 1,
            )

    def _finish(self, trailer: BackupTrailer) -> BackupTrailer:
        if trailer.digest != self._digest.digest() or trailer.entries != self._count:
            raise self._corrupt("its digest or entry count does not match the trailer")
        if self._file.read(1):
            raise self._corrupt("there is data after the trailer")
        return trailer

    def _corrupt(self, problem: str, index: int = 0) -> CorruptEntry:
        return CorruptEntry(index, f"the backup {self._name} is corrupt: {problem}")


# -- backing up a stopped node ----------------------------------------------------------------------


class BackupResult(NamedTuple):
    """A backup's path or URL, its size in bytes, and the logs in it."""

    path: Path | str
    size: int
    logs: list[LogHeader]


def back_up_store(
    url: str,
    target: str | Path,
    *,
    data_dir: Path | None = None,
    snapshots: str | None = None,
    salvage: bool = False,
    progress: ProgressTracker = no_progress,
    warn: Callable[[str], None] = log_warning,
) -> BackupResult:
    """Write all logs of a stopped node, with their snapshots, to a backup. Blocks.

    Args:
        url: A storage URL, or a bare backend name together with ``data_dir``.
        target: A file that does not exist yet, a directory in which to create one, or the URL of either
            in a snapshot store.
        data_dir: The node's data directory.
        snapshots: The URL of the node's snapshot store, if it is not the default.
        salvage: Back up a corrupt log up to its first corrupt entry, instead of failing. Later entries
            are omitted even if they were acknowledged.
        progress: Receives the phase "backing up".
        warn: Called with each corruption and truncation while salvaging.

    Raises:
        ConfigError: The store has no logs.
        CorruptEntry: A log is corrupt and cannot be salvaged, or is an incomplete copy.
        StorageUnavailable: The store cannot be opened, or the file exists or cannot be written.
        SnapshotUnavailable, InvalidSnapshot: A log is pruned, and has no usable snapshot.
    """
    files = SnapshotFiles(url, data_dir, snapshots)
    with open_offline(url, data_dir=data_dir) as store:
        redacted = store.describe().url
        if salvage:
            engine = as_engine_store(store)
            logs = [_salvage(engine, group, files, warn) for group, _ in survey_logs(engine)]
        else:
            logs = [(read_header(each, log := store.log(each)), log) for each in store.logs()]
            require_finished([header for header, _ in logs], redacted)
            logs = [
                (msgspec.structs.replace(header, snapshot=files.find_usable(log, warn)), log)
                for header, log in logs
            ]
        headers = [header for header, _ in logs]
        if not headers:
            raise ConfigError(f"{redacted} holds no logs")
        require_finished(headers, redacted)
        peer = headers[0].identity.peer
        backup_header = BackupHeader(
            made_ms=time.time_ns() // 1_000_000,
            version=__version__,
            url=redacted,
            peer=peer,
            hot=False,
        )
        with progress("backing up", sum(header.count for header in headers)) as advance:
            chunks = stream_backup(backup_header, logs, _inline_runner(advance), files.open)
            path, size = run_blocking(lambda: save_backup(target, peer, chunks))
    return BackupResult(path, size, headers)


def _inline_runner(advance: Callable[[int], None]) -> BlockingRunner:
    """Return a runner that reads on the event loop, which has no other work, and counts the entries."""

    async def run(work: Callable[[], T]) -> T:
        result = work()
        entries: object = result
        if isinstance(entries, Sequence):
            advance(len(cast("Sequence[object]", entries)))
        return result

    return run


def _salvage(
    store: EngineStore, group: bytes, files: SnapshotFiles, warn: Callable[[str], None]
) -> tuple[LogHeader, GroupLog[Any]]:
    """Return a log, with a header that ends before its first corrupt entry.

    Corrupt entries that the snapshot covers are skipped instead.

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
    for finding in findings:
        warn(f"group {short(group)}: {finding}")
    snapshot = files.find_usable(log, warn)
    covered = snapshot.last_included.index if snapshot is not None else 0
    if snapshot is not None and any(0 < finding.first <= covered for finding in findings):
        inspected = inspect_log(store, group, after=snapshot.last_included)
        log, header = inspected.log, intact_header(log.identity, inspected.log)
        findings = list(scan_inspected_log(inspected))
    first_corrupt = next((finding.first for finding in findings if finding.first), 0)
    end = header.last_id
    if 0 < first_corrupt <= end.index:
        last = log.get(first_corrupt - 1)
        end = (
            LogId(last.term, last.index, last.checksum) if last is not None else header.last_pruned
        )
    # Truncate in any case: the hard state may refer to entries beyond the intact end.
    header = msgspec.structs.replace(truncate_header(header, end), snapshot=snapshot)
    if snapshot is not None and (first_corrupt or end.index <= covered):
        header = start_at_snapshot(header, snapshot)
    if first_corrupt or header.last_id.index < max(inspected.mark.index, inspected.repair_end):
        if not header.last_id.index:
            raise CorruptEntry(first_corrupt, "no intact entry precedes the corruption", url=url)
        warn(f"group {short(group)}: the backup ends at entry {header.last_id.index}")
    return header, log
