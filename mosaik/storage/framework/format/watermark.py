"""The watermark: a file outside the database with a `Mark` per log, which says how far it was acknowledged.

Theory of operation
-------------------
Some engines recover from corruption by silently dropping what they cannot read. To detect that, the
watermark keeps the id of each log's last acknowledged entry. A log that ends before that entry, or has
another entry there, is refused. A lost vote or truncation does not shorten the log, so the mark also has the
revision of the log's metadata, and older metadata is refused.

The file is a sequence of pairs of slots. Pair 0 is the header, which describes the store. Every
other pair holds the mark of one log. A slot fits in one sector and is overwritten in place. The two
slots of a pair are written alternately, each with a sequence number and a checksum. A torn write
destroys at most one of them, and the other still holds the previous value.

Marks lag behind the acknowledgements, so that a commit needs no second sync.
`Watermark.acknowledge` sets a mark in memory. `Watermark.flush` writes the pending marks with one
sync, when the writer is idle or the oldest one has waited `MAX_LAG` seconds. A mark that is too low
only detects less. A mark that is too high would cause a false alarm, so it is lowered durably
before a transaction that removes entries below it.

A log's slot also has its `CommitHint`, which shares the marks' sync. The store only keeps it, and checks
nothing against it. mosaik 0.15 ignores these bytes, and writes zeros in their place.
"""

import errno
import os
import struct
import time
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple, Self
from zlib import crc32

from mosaik._system.files import OPEN_FILES_ARE_PINNED, open_file, read_at, write_at
from mosaik._system.sharing import rename_over
from mosaik._system.syncs import rename_synced, sync_data, sync_directory, sync_file
from mosaik.errors import CorruptEntry, StorageFull, StorageMismatch, StorageUnavailable
from mosaik.primitives.hard_state import CommitHint, LogId

#: The version of the watermark's own format.
FORMAT: Final = 1
#: The maximum number of seconds by which a mark lags behind the acknowledgements.
#: The conformance kit's workers turn this timer off.
MAX_LAG = 1.0
SLOT_SIZE: Final = 128
#: It bounds the size of the file, which is read at every open.
#: Limit: The logs of a store on a database server
#: Value: {MAX_LOGS}
#: Beyond it: `StorageMismatch` for a further log
#: Remedy: Put the group into another store.
MAX_LOGS: Final = 1_000_000

_FREE, _HEADER, _LOG = 0, 1, 2
_SLOT: Final = struct.Struct(">IBxxxQ")  # Checksum, kind, sequence number.
# Magic, format, store id, flags that must be 0, 16 unused bytes, clean, write epoch, open epoch.
_HEADER_BODY: Final = struct.Struct(">4sH16sB16xBQQ")
# Log key, term, index, checksum, revision.
_LOG_BODY: Final = struct.Struct(">32sQQIQ")
# After that: the hint's cluster id, term, index and checksum.
_HINT: Final = struct.Struct(">32sQQI")
_MAGIC: Final = b"MSKW"
_EMPTY: Final = bytes(SLOT_SIZE)
#: No slot is written this often. A slot with such a number is corrupt, and could not be superseded.
_MAX_SEQUENCE: Final = 1 << 63


class Header(NamedTuple):
    """The first record of a watermark file, which describes the store.

    Only a store on a server has epochs; see `HasEpoch`.

    Attributes:
        store: The store's id, 16 bytes. It reveals a watermark that belongs to another store.
        clean: False if a store on a server was refused because it was rolled back.
        write_epoch: The last epoch in which a store on a server is known to have been written. 0 for a local
            store.
        open_epoch: The epoch in which this watermark was last used. The store may have been written in it
            too.
    """

    store: bytes
    clean: bool = True
    write_epoch: int = 0
    open_epoch: int = 0


class Mark(NamedTuple):
    """The last entry and metadata revision of a log that are known to have been acknowledged."""

    last_id: LogId = LogId()
    revision: int = 0


class _Pair:
    """One value in the watermark file, kept in two fixed-size slots that are written alternately.

    A torn write then destroys at most one slot, and the other still holds the previous value.
    """

    __slots__ = ("body", "kind", "position", "sequence")

    def __init__(self, position: int) -> None:
        self.position: Final = position
        self.sequence = 0
        self.kind = _FREE
        self.body = b""

    def next_slot(self, kind: int, body: bytes) -> tuple[int, bytes]:
        """Return the file offset and the bytes that store a new value in the older of the two slots.

        Call `advance` after writing them.
        """
        sequence = self.sequence + 1
        tail = _SLOT.pack(0, kind, sequence)[4:] + body.ljust(SLOT_SIZE - _SLOT.size, b"\0")
        offset = (2 * self.position + sequence % 2) * SLOT_SIZE
        return offset, struct.pack(">I", crc32(tail)) + tail

    def advance(self, kind: int, body: bytes) -> None:
        """Take on the new value, after the bytes from `next_slot` were written to the file."""
        self.sequence += 1
        self.kind, self.body = kind, body


class Watermark:
    """An open watermark file. Only one thread at a time may use it, except for `set_hint`."""

    def __init__(self, path: Path, descriptor: int, pairs: list[_Pair], header: Header) -> None:
        self.path = path
        self._descriptor = descriptor
        self._header_pair: Final = pairs[0]
        self._logs: dict[bytes, _Pair] = {}
        self._marks: dict[bytes, Mark] = {}
        self._free: list[_Pair] = []
        self._pending: dict[bytes, Mark] = {}
        self._pending_since = 0.0
        self._hints: dict[bytes, CommitHint] = {}
        #: The hints that have not been written. Another thread may add to them at any time.
        self._new_hints: Final[dict[bytes, CommitHint]] = {}
        self._committed = False
        self._unsynced = self._sync_failed = False
        self._count = len(pairs)
        self.header = header
        for pair in pairs[1:]:
            self._load_pair(pair)

    def _load_pair(self, pair: _Pair) -> None:
        if pair.kind != _LOG:
            self._free.append(pair)
            return
        log, term, index, checksum, revision = _LOG_BODY.unpack_from(pair.body)
        self._logs[log] = pair
        self._marks[log] = Mark(LogId(term, index, checksum), revision)
        cluster_id, term, index, checksum = _HINT.unpack_from(pair.body, _LOG_BODY.size)
        self._hints[log] = CommitHint(cluster_id, LogId(term, index, checksum))

    @classmethod
    def create(cls, path: Path, header: Header) -> Self:
        """Create a watermark without marks, atomically replacing any existing file."""
        pair = _Pair(0)
        body = _header_body(header)
        image = bytearray(2 * SLOT_SIZE)
        for _ in range(2):  # Write both slots, so that the header survives the loss of either.
            offset, slot = pair.next_slot(_HEADER, body)
            image[offset : offset + SLOT_SIZE] = slot
            pair.advance(_HEADER, body)
        temporary = path.with_name(path.name + ".new")
        descriptor = -1
        try:
            temporary.unlink(missing_ok=True)
            descriptor = open_file(temporary, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
            write_at(descriptor, image, 0)
            sync_file(descriptor)
            if OPEN_FILES_ARE_PINNED:
                os.close(descriptor)
                descriptor = -1
            rename_over(temporary, path)
            if OPEN_FILES_ARE_PINNED:
                descriptor = open_file(path, os.O_RDWR)
            sync_directory(path.parent)
        except OSError as error:
            if descriptor >= 0:
                os.close(descriptor)
            raise _storage_error(path, error) from error
        return cls(path, descriptor, [pair], header)

    @classmethod
    def open(cls, path: Path) -> Self | None:
        """Open a watermark, or return None if the file does not exist."""
        try:
            descriptor = open_file(path, os.O_RDWR)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise _storage_error(path, error) from error
        try:
            content = _read_all(descriptor, path)
            pairs = [
                _read_pair(content, position, path)
                for position in range(max(1, len(content) // (2 * SLOT_SIZE)))
            ]
            header = _read_header(pairs[0], path)
        except BaseException:
            os.close(descriptor)
            raise
        return cls(path, descriptor, pairs, header)

    def sync(self) -> None:
        """Make the file's current contents durable.

        A process that was killed, or whose sync failed, may have left marks only in the kernel's
        cache. `lower` relies on the marks that were read being on the disk.
        """
        # Rewrite the file: after a failed sync, the kernel may consider pages clean that are not on
        # the disk.
        write_at(self._descriptor, _read_all(self._descriptor, self.path), 0)
        sync_data(self._descriptor)

    @property
    def has_marks(self) -> bool:
        """True if any log has a mark that is not empty."""
        return any(mark != Mark() for mark in self._marks.values())

    @property
    def logs(self) -> list[bytes]:
        return list(self._marks)

    def mark(self, log: bytes) -> Mark:
        """Return a log's mark as last written to the file."""
        return self._marks.get(log, Mark())

    def acknowledge(self, log: bytes, mark: Mark) -> None:
        """Set a log's mark in memory. The next `flush` writes it."""
        if not self._pending:
            self._pending_since = time.monotonic()
        self._pending[log] = mark

    def hint(self, log: bytes) -> CommitHint:
        """Return a log's latest hint. Its index is 0 if there is none."""
        return self._new_hints.get(log) or self._hints.get(log, CommitHint())

    def set_hint(self, log: bytes, hint: CommitHint) -> None:
        """Set a log's hint in memory, from any thread. The next `flush` writes it."""
        self._new_hints[log] = hint

    def record_commit(self) -> None:
        """Note that a store on a server was written since it was opened. `flush` saves that in the header."""
        if self.header.write_epoch != self.header.open_epoch:
            self._committed = True

    @property
    def is_overdue(self) -> bool:
        """True if a mark that `acknowledge` has set has waited `MAX_LAG` seconds to be written."""
        return bool(self._pending) and time.monotonic() - self._pending_since >= MAX_LAG

    def flush(self) -> None:
        """Write the new marks and hints with one sync. After an `OSError` they stay pending."""
        if self._committed:
            self.write_header(self.header._replace(write_epoch=self.header.open_epoch))
            self._committed = False
        pending, self._pending = self._pending, {}
        pending = {log: mark for log, mark in pending.items() if mark != self._marks.get(log)}
        while self._new_hints:
            log, hint = self._new_hints.popitem()
            if log in pending or log in self._marks:
                self._hints[log] = hint
                pending.setdefault(log, self.mark(log))
        if not pending:
            return
        try:
            for log, mark in pending.items():
                self._put(self._pair(log), _LOG, self._log_body(log, mark))
            self._sync()
        except BaseException:
            self._pending = {**pending, **self._pending}
            for log in pending.keys() & self._hints.keys():
                self._new_hints.setdefault(log, self._hints[log])
            raise
        self._marks.update(pending)

    def lower(self, log: bytes, to: Mark) -> None:
        """Durably move a log's mark back. Call this before removing entries that it records as acknowledged.

        Otherwise their removal would be taken for a loss. ``to`` is the last entry that will remain, with the
        metadata's current revision. The next revision would cause a false alarm if the transaction never
        commits.
        """
        if log in self._pending:
            self._pending[log] = to
        if self._index_in_file(log) > to.last_id.index:
            self._put(self._pair(log), _LOG, self._log_body(log, to))
            self._marks[log] = to  # Before the sync: the file has this mark even if the sync fails.
        elif not self._unsynced:
            return
        self._sync()

    def remove(self, log: bytes) -> None:
        """Remove a log's mark durably. After an `OSError`, its space stays reserved for a retry to free."""
        pair = self._logs.get(log)
        if pair is not None:
            self._put(pair, _FREE, b"")
            self._marks.pop(log, None)
            self._sync()
            del self._logs[log]
            self._free.append(pair)
        self._pending.pop(log, None)
        self._hints.pop(log, None)
        self._new_hints.pop(log, None)

    def write_header(self, header: Header) -> None:
        """Replace the header durably."""
        self._put(self._header_pair, _HEADER, _header_body(header))
        self._sync()
        self.header = header

    def rewrite(self) -> None:
        """Replace the watermark file at `path` with a new file that has all marks.

        Later flushes of this object do not reach the new file.
        """
        draft = self.path.with_name(f"{self.path.name}.draft")
        with closing(self.create(draft, self.header)) as new:
            new._pending = self._marks | self._pending
            new._hints = {log: self.hint(log) for log in new._pending}
            new._committed = self._committed
            new.flush()
        if OPEN_FILES_ARE_PINNED:
            self.close()
        rename_synced(draft, self.path)

    def close(self) -> None:
        """Close the file and discard the pending marks. Calling this again does nothing."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1

    def _index_in_file(self, log: bytes) -> int:
        """Return the index of a log's mark in the file, including one that a failed `flush` has written."""
        pair = self._logs.get(log)
        return _LOG_BODY.unpack_from(pair.body)[2] if pair is not None and pair.body else 0

    def _log_body(self, log: bytes, mark: Mark) -> bytes:
        cluster_id, entry = self._hints.get(log, CommitHint())
        return _LOG_BODY.pack(log, *mark.last_id, mark.revision) + _HINT.pack(cluster_id, *entry)

    def _pair(self, log: bytes) -> _Pair:
        pair = self._logs.get(log)
        if pair is None:
            pair = self._free.pop() if self._free else self._grow()
            self._logs[log] = pair
        return pair

    def _grow(self) -> _Pair:
        pair = _Pair(self._count)
        write_at(self._descriptor, _EMPTY * 2, 2 * SLOT_SIZE * pair.position)
        self._count += 1
        return pair

    def _put(self, pair: _Pair, kind: int, body: bytes) -> None:
        offset, slot = pair.next_slot(kind, body)
        write_at(self._descriptor, slot, offset)
        pair.advance(kind, body)
        self._unsynced = True

    def _sync(self) -> None:
        # A full disk does not poison the store, so a failed sync may be followed by another.
        is_retry, self._sync_failed = self._sync_failed, True
        if is_retry:
            self.sync()
        else:
            sync_data(self._descriptor)
        self._unsynced = self._sync_failed = False


def _header_body(header: Header) -> bytes:
    return _HEADER_BODY.pack(_MAGIC, FORMAT, header.store, 0, *header[1:])


def _read_all(descriptor: int, path: Path) -> bytes:
    size = os.fstat(descriptor).st_size
    if size > 2 * SLOT_SIZE * (MAX_LOGS + 1):
        raise CorruptEntry(0, f"the watermark {path} has {size} bytes, more than any store's")
    chunks: list[bytes] = []
    while chunk := read_at(descriptor, size, sum(map(len, chunks))):
        chunks.append(chunk)
    return b"".join(chunks)


def _read_pair(content: bytes, position: int, path: Path) -> _Pair:
    """Read one value of the file, which is kept in two slots, from the newer slot that is valid.

    If one slot is invalid and the other is blank, the first write was torn, so the pair counts as unused.
    """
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
            (
                f"both copies of a mark in {path} are corrupt, so it is unknown what was "
                "acknowledged; remove the store and run `mosaik log reset --data-dir DIR`"
            ),
        )
    return pair


def _read_header(pair: _Pair, path: Path) -> Header:
    if pair.kind != _HEADER:
        raise CorruptEntry(0, f"the watermark {path} has no header")
    magic, version, store, flags, clean, write_epoch, open_epoch = _HEADER_BODY.unpack_from(
        pair.body
    )
    if magic != _MAGIC:
        raise CorruptEntry(0, f"{path} is not a watermark")
    if version > FORMAT:
        raise StorageMismatch(f"{path} has format {version}; this mosaik reads up to {FORMAT}")
    if flags:
        raise StorageMismatch(
            f"{path} is from a store with sync=os, which no release reads; reset it"
        )
    return Header(store, bool(clean), write_epoch, open_epoch)


def _storage_error(path: Path, error: OSError) -> StorageUnavailable | StorageFull:
    if error.errno in {errno.ENOSPC, errno.EDQUOT}:
        return StorageFull(f"no space for the watermark {path}")
    return StorageUnavailable(f"the watermark {path}: {error.strerror or error}")
