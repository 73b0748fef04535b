"""The watermark: what was acknowledged, written where the engine cannot forget it.

Theory of operation
-------------------
An engine that recovers from damage by dropping what it cannot read calls itself sound afterwards. So the
last acknowledged position of every log is kept in a small file of our own, and a log that ends before
it, or differs at it, is refused (rule 5). A lost vote or truncation leaves the log as long as it was, or
longer. So the revision of the log's record is kept, too, and a record of an earlier one is refused.

The file is a row of pairs of slots. Pair 0 describes the store, each other pair one log; the two slots
of a pair are written in turn, each with a sequence number and a checksum, so a torn write spoils one and
the other holds the value before. A slot fits one sector and is overwritten in place.

Marks run *behind* the acknowledgements. `acknowledge` notes a mark in memory; `flush` writes what
was noted, with one sync, when the writer is idle or the oldest note is `MAX_LAG` seconds old. Too
low a mark protects less, by that bound. Too high a mark would be a false alarm, so a mark is lowered
durably *before* a transaction that removes entries below it: a crash in between leaves it low.

The store's slot also says what a process that did not sync left behind: the boot id under which it
ran, and whether it closed cleanly (rule 1).
"""

from __future__ import annotations

import errno
import os
import struct
import time
from pathlib import Path
from typing import Final, NamedTuple, Self
from zlib import crc32

from mosaik._util.fs import sync_directory
from mosaik.errors import (
    CorruptEntry,
    StorageFormatTooNew,
    StorageFull,
    StorageUnavailable,
)
from mosaik.primitives.hard_state import LogId
from mosaik.storage.contract import SyncMode
from mosaik.storage.store.format.metadata import FORMAT

__all__ = ["MAX_LAG", "Header", "Mark", "Watermark"]

#: Seconds that a mark is late, at most.
MAX_LAG: Final = 1.0
SLOT_SIZE: Final = 128
#: More logs than this in one store are refused; it bounds the file that is read at opening.
MAX_LOGS: Final = 1_000_000

_FREE, _HEADER, _LOG = 0, 1, 2
_SLOT: Final = struct.Struct(">IBxxxQ")  # checksum, kind, sequence
_HEADER_BODY: Final = struct.Struct(
    ">4sH16sB16sBQQ32s"
)  # magic, format, store, sync, boot, clean, epoch, opened, peer
# log, term, index, checksum, revision; the last is 0 in slots that were written before there was one
_LOG_BODY: Final = struct.Struct(">32sQQIQ")
_MAGIC: Final = b"MSKW"
_EMPTY: Final = bytes(SLOT_SIZE)
#: No slot is written as often. One that says so is damaged, and could not be followed by another.
_MAX_SEQUENCE: Final = 1 << 63


class Header(NamedTuple):
    """The store's own slot.

    Attributes:
        store: the store's id, 16 bytes: tells a watermark that belongs to another store.
        sync: how the last opening wrote.
        boot: the machine's boot id at that time.
        clean: that opening was closed, with everything on disk.
        epoch: of a store on a server: the last opening that is known to have written; 0 for one in files.
        opened: the opening that kept this watermark last. It may have written, too.
        peer: the node that the store belongs to; all zero in slots that were written before it was kept.
    """

    store: bytes
    sync: SyncMode
    boot: bytes
    clean: bool
    epoch: int = 0
    opened: int = 0
    peer: bytes = bytes(32)


class Mark(NamedTuple):
    """What of a log is known to have been acknowledged; nothing, by default.

    Attributes:
        tail: its last entry.
        revision: of its record.
    """

    last_id: LogId = LogId()
    revision: int = 0


class _Pair:
    """Two slots and which of them is current."""

    __slots__ = ("body", "kind", "position", "sequence")

    def __init__(self, position: int) -> None:
        self.position: Final = position
        self.sequence = 0
        self.kind = _FREE
        self.body = b""

    def next_slot(self, kind: int, body: bytes) -> tuple[int, bytes]:
        """The offset and bytes of the write that makes this the pair's value; then it is to `take` it."""
        sequence = self.sequence + 1
        tail = _SLOT.pack(0, kind, sequence)[4:] + body.ljust(SLOT_SIZE - _SLOT.size, b"\0")
        offset = (2 * self.position + sequence % 2) * SLOT_SIZE
        return offset, struct.pack(">I", crc32(tail)) + tail

    def take(self, kind: int, body: bytes) -> None:
        """Notes that the next slot was written."""
        self.sequence += 1
        self.kind, self.body = kind, body


class Watermark:
    """The open file. Used by one thread at a time.

    Attributes:
        header: what the store's slot says.
    """

    def __init__(self, path: Path, descriptor: int, pairs: list[_Pair], header: Header) -> None:
        self._path = path
        self._descriptor = descriptor
        self._header_pair: Final = pairs[0]
        self._logs: dict[bytes, _Pair] = {}
        self._marks: dict[bytes, Mark] = {}
        self._free: list[_Pair] = []
        self._dirty: dict[bytes, Mark] = {}
        self._dirty_since = 0.0
        self._committed = False
        self._unsynced = False
        self._count = len(pairs)
        self.header = header
        for pair in pairs[1:]:
            self._learn(pair)

    def _learn(self, pair: _Pair) -> None:
        if pair.kind != _LOG:
            self._free.append(pair)
            return
        log, term, index, checksum, revision = _LOG_BODY.unpack_from(pair.body)
        self._logs[log] = pair
        self._marks[log] = Mark(LogId(term, index, checksum), revision)

    @classmethod
    def create(cls, path: Path, header: Header) -> Self:
        """Makes a watermark without marks, in the place of any that is there.

        Raises:
            StorageFull, StorageUnavailable: it cannot be written.
        """
        pair = _Pair(0)
        body = _header_body(header)
        image = bytearray(2 * SLOT_SIZE)
        for _ in range(
            2
        ):  # both slots, so that the header of a new store survives the loss of either
            offset, slot = pair.next_slot(_HEADER, body)
            image[offset : offset + SLOT_SIZE] = slot
            pair.take(_HEADER, body)
        fresh = path.with_name(path.name + ".new")
        descriptor = -1
        try:
            fresh.unlink(missing_ok=True)
            descriptor = os.open(fresh, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
            os.pwrite(descriptor, image, 0)
            os.fsync(descriptor)
            fresh.rename(path)
            sync_directory(path.parent)
        except OSError as error:
            if descriptor >= 0:
                os.close(descriptor)
            raise _refusal(path, error) from error
        return cls(path, descriptor, [pair], header)

    @classmethod
    def open(cls, path: Path) -> Self | None:
        """Reads the watermark; None when there is no such file.

        Raises:
            CorruptEntry: a pair has no good slot. `StorageFormatTooNew`, `StorageUnavailable`.
        """
        try:
            descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise _refusal(path, error) from error
        try:
            content = _read_all(descriptor, path)
            pairs = [
                _read_pair(content, position, path)
                for position in range(max(1, len(content) // (2 * SLOT_SIZE)))
            ]
            header = _read_header(pairs[0], path)
        except BaseException:  # whatever it was, the file is closed
            os.close(descriptor)
            raise
        return cls(path, descriptor, pairs, header)

    def sync(self) -> None:
        """Makes durable what the file shows: whoever was killed, or could not sync, may have left marks in
        the kernel's cache alone, and `lower` goes by them.

        Raises:
            OSError: it could not.
        """
        # Written anew, since after a sync that failed the kernel takes pages for written that are not.
        os.pwrite(self._descriptor, _read_all(self._descriptor, self._path), 0)
        os.fdatasync(self._descriptor)

    @property
    def has_marks(self) -> bool:
        """Whether anything was ever acknowledged and is still expected."""
        return any(mark != Mark() for mark in self._marks.values())

    @property
    def logs(self) -> list[bytes]:
        """The logs that have a mark."""
        return list(self._marks)

    def mark(self, log: bytes) -> Mark:
        """What of a log is known to have been acknowledged."""
        return self._marks.get(log, Mark())

    def acknowledge(self, log: bytes, mark: Mark) -> None:
        """Notes that the log was acknowledged up to here. Writes nothing."""
        if not self._dirty:
            self._dirty_since = time.monotonic()
        self._dirty[log] = mark

    def record_commit(self) -> None:
        """Notes that this opening wrote to a store on a server. Writes nothing."""
        if self.header.epoch != self.header.opened:
            self._committed = True

    @property
    def is_overdue(self) -> bool:
        """A note is older than `MAX_LAG`."""
        return bool(self._dirty) and time.monotonic() - self._dirty_since >= MAX_LAG

    def flush(self) -> None:
        """Writes what was noted, with one sync.

        Raises:
            OSError: it could not; the marks that the file holds are older ones.
        """
        if self._committed:
            self.write_header(self.header._replace(epoch=self.header.opened))
            self._committed = False
        noted, self._dirty = self._dirty, {}
        noted = {log: mark for log, mark in noted.items() if mark != self._marks.get(log)}
        if not noted:
            return
        try:
            for log, mark in noted.items():
                self._put(self._pair(log), _LOG, _log_body(log, mark))
            self._sync()
        except BaseException:  # whatever it was, the marks are still to be written
            self._dirty = {**noted, **self._dirty}
            raise
        self._marks.update(noted)

    def lower(self, log: bytes, to: Mark) -> None:
        """Makes the mark's end no higher than that of ``to``, durably, before entries above it are removed.

        Args:
            to: what remains of the log, with the revision that its record still has: one that is yet to be
                written would be a false alarm if it never is.

        Raises:
            OSError: it could not.
        """
        if log in self._dirty:
            self._dirty[log] = to
        if self._shown(log) > to.last_id.index:
            self._put(self._pair(log), _LOG, _log_body(log, to))
            self._marks[log] = to  # before the sync: should that fail, this is what the file shows
        elif not self._unsynced:
            return
        self._sync()

    def remove(self, log: bytes) -> None:
        """Removes a log's mark, durably.

        Raises:
            OSError: it could not. The log keeps its place, which nothing else would ever make free.
        """
        pair = self._logs.get(log)
        if pair is not None:
            self._put(pair, _FREE, b"")
            self._marks.pop(log, None)
            self._sync()
            del self._logs[log]
            self._free.append(pair)
        self._dirty.pop(log, None)

    def write_header(self, header: Header) -> None:
        """Replaces the store's slot; synced whatever the sync mode, for it says what that mode left."""
        if self._unsynced:
            # Otherwise a slot that calls the store clean might reach the disk before the marks do.
            os.fdatasync(self._descriptor)
        self._put(self._header_pair, _HEADER, _header_body(header))
        os.fdatasync(self._descriptor)
        self._unsynced = False
        self.header = header

    def close(self) -> None:
        """Closes the file; what was only noted is lost. Closing twice does nothing."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1

    def _shown(self, log: bytes) -> int:
        """The end that a log's mark has in the file, or may have: an interrupted `flush` wrote some marks."""
        pair = self._logs.get(log)
        return _LOG_BODY.unpack_from(pair.body)[2] if pair is not None and pair.body else 0

    def _pair(self, log: bytes) -> _Pair:
        pair = self._logs.get(log)
        if pair is None:
            pair = self._free.pop() if self._free else self._grow()
            self._logs[log] = pair
        return pair

    def _grow(self) -> _Pair:
        pair = _Pair(self._count)
        os.pwrite(self._descriptor, _EMPTY * 2, 2 * SLOT_SIZE * pair.position)
        self._count += 1
        return pair

    def _put(self, pair: _Pair, kind: int, body: bytes) -> None:
        offset, slot = pair.next_slot(kind, body)
        os.pwrite(self._descriptor, slot, offset)
        pair.take(kind, body)
        self._unsynced = True

    def _sync(self) -> None:
        if self.header.sync is SyncMode.FULL:
            os.fdatasync(self._descriptor)
            self._unsynced = False


def _log_body(log: bytes, mark: Mark) -> bytes:
    return _LOG_BODY.pack(log, *mark.last_id, mark.revision)


def _header_body(header: Header) -> bytes:
    unsynced = header.sync is SyncMode.OS
    return _HEADER_BODY.pack(
        _MAGIC,
        FORMAT,
        header.store,
        unsynced,
        header.boot,
        header.clean,
        header.epoch,
        header.opened,
        header.peer,
    )


def _read_all(descriptor: int, path: Path) -> bytes:
    size = os.fstat(descriptor).st_size
    if size > 2 * SLOT_SIZE * (MAX_LOGS + 1):
        raise CorruptEntry(0, f"the watermark {path} has {size} bytes, more than any store's")
    chunks: list[bytes] = []
    while chunk := os.pread(descriptor, size, sum(map(len, chunks))):
        chunks.append(chunk)
    return b"".join(chunks)


def _read_pair(content: bytes, position: int, path: Path) -> _Pair:
    """The newer good slot of a pair. A pair of which one slot is bad and one untouched was torn when it
    was first written: nothing had been acknowledged by it."""
    pair = _Pair(position)
    blank = 0
    for number in range(2):
        offset = (2 * position + number) * SLOT_SIZE
        slot = content[offset : offset + SLOT_SIZE].ljust(SLOT_SIZE, b"\0")
        checksum, kind, sequence = _SLOT.unpack_from(slot)
        blank += slot == _EMPTY
        if checksum == crc32(slot[4:]) and pair.sequence < sequence < _MAX_SEQUENCE:
            pair.sequence, pair.kind, pair.body = sequence, kind, slot[_SLOT.size :]
    if not pair.sequence and not blank:
        raise CorruptEntry(
            0,
            f"both copies of a mark in {path} are damaged, so what was acknowledged cannot be told; "
            f"remove the store and run `mosaik log reset --data-dir DIR`",
        )
    return pair


def _read_header(pair: _Pair, path: Path) -> Header:
    if pair.kind != _HEADER:
        raise CorruptEntry(0, f"the watermark {path} has no header")
    magic, version, store, unsynced, boot, clean, epoch, opened, peer = _HEADER_BODY.unpack_from(
        pair.body
    )
    if magic != _MAGIC:
        raise CorruptEntry(0, f"{path} is not a watermark")
    if version > FORMAT:
        raise StorageFormatTooNew(f"{path} has format {version}; this mosaik reads up to {FORMAT}")
    sync = SyncMode.OS if unsynced else SyncMode.FULL
    return Header(store, sync, boot, bool(clean), epoch, opened, peer)


def _refusal(path: Path, error: OSError) -> StorageUnavailable | StorageFull:
    if error.errno in {errno.ENOSPC, errno.EDQUOT}:
        return StorageFull(f"no space for the watermark {path}")
    return StorageUnavailable(f"the watermark {path}: {error.strerror or error}")
