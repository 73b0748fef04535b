"""A storage engine for mosaik in one append-only file.

Each commit is one *frame*, which holds all its changes, including truncation and pruning, with a
checksum and a sequence number. The frame is appended and synced. Opening reads the file once and
builds an index of where each segment is. Deleted data stays in the file until it makes up most of
it. Compaction then writes the live data to a new file, which replaces the old one. Segments are
refused while a little space is still left on the disk, so that a prune can be recorded. The space
comes back as soon as the remaining entries fit into the free space.

A frame is written only after the previous one was synced. So a crash can tear only the last frame,
which is dropped. A bad frame that is followed by an intact one is corruption. Every frame starts
with a random marker that is unique to the file, so that data inside a segment cannot be mistaken
for a frame.

For the same reason, only the last frame can be readable without being on disk: after a failed sync
the kernel considers its pages clean, and no later sync writes them. `sync` therefore rewrites that
frame. It then appends an empty frame, so that later corruption of the frame is not mistaken for a
torn write. A clean close appends one too.
"""

from __future__ import annotations

import errno
import os
import re
import struct
import sys
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final
from zlib import crc32

import msgspec

from mosaik.errors import CorruptEntry, StorageFull, StorageMismatch
from mosaik.storage import Capability, Change, Description, Size

__all__ = ["CAPABILITIES", "FileEngine", "FileOptions"]

_SYNC: Final = "fdatasync" if hasattr(os, "fdatasync") else "fsync"
#: On macOS, a plain sync leaves the data in the drive's cache.
CAPABILITIES: Final = frozenset(Capability).difference(
    [Capability.POWER_SAFE, Capability.SYNC_FAILURE_SAFE] if sys.platform == "darwin" else []
)
#: The first frame has this in place of the marker, and the file's marker as its body.
_NAME: Final = b"mosaikf1"
_FRAME: Final = struct.Struct(">8sIQQ")  # marker, checksum, sequence number, body length
#: A `Change` as a frame encodes it, with the segments' sizes in place of their data. The data of
#: all segments follows the list of changes.
_EncodedChange = tuple[bytes, bool, int | None, int | None, bytes | None, list[tuple[int, int]]]
_HEADER_SIZE: Final = _FRAME.size + 8
_NO_SPACE: Final = {errno.ENOSPC, errno.EDQUOT, errno.EFBIG}
#: The bytes of disk space that only frames without segments may use.
_RESERVE: Final = 1 << 20


class FileOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Options of a ``file://`` URL.

    Attributes:
        compact_at: Compact the file when it is this many times the size of its live data.
        compact_above: Do not compact a file of at most this many bytes.
    """

    compact_at: float = 2.0
    compact_above: Size = Size(4 << 20)


class _Log:
    """The index of one log: its metadata, and the offset and size of each segment by first index."""

    def __init__(self) -> None:
        self.meta = b""
        self.firsts: list[int] = []
        self.extents: dict[int, tuple[int, int]] = {}

    def put(self, first: int, at: int, size: int) -> None:
        if first not in self.extents:
            insort(self.firsts, first)
        self.extents[first] = at, size

    def remove(self, start: int, stop: int | None = None) -> None:
        for first in self.firsts[start:stop]:
            del self.extents[first]
        del self.firsts[start:stop]


class FileEngine:
    """An implementation of `mosaik.storage.Engine` on the file ``path``."""

    def __init__(self, path: Path, options: FileOptions, url: str) -> None:
        self._path = path
        self._new = path.with_name(path.name + ".new")
        self._url = url
        self._options = options
        self._logs: dict[bytes, _Log] = {}
        self._file = -1
        self._marker = b""
        self._number = self._last = self._end = self._limit = 0
        self._synced = False  # the last frame is known to be complete and synced
        self._torn = False  # the remains of an unacknowledged frame follow it
        try:
            if not path.exists():
                self._rewrite()
            self._load()
        except BaseException:  # close the file on any failure
            self._release()
            raise

    def sync(self) -> None:
        _sync_directory(self._path.parent)  # a process may have died between rename and sync
        self._write(os.pread(self._file, self._end - self._last, self._last), self._last)
        getattr(os, _SYNC)(self._file)
        with suppress(StorageFull):  # a full store can still be read
            self._append(_encode(()))

    def logs(self) -> list[bytes]:
        return [key for key, log in self._logs.items() if log.meta]

    def meta(self, log: bytes) -> bytes | None:
        return self._logs.get(log, _Log()).meta or None

    def segments(self, log: bytes, first: int, last: int, limit: int) -> list[tuple[int, bytes]]:
        index = self._logs.get(log, _Log())
        found: list[tuple[int, bytes]] = []
        at = max(0, bisect_right(index.firsts, first) - 1)
        while at < len(index.firsts) and not (found and (index.firsts[at] > last or limit <= 0)):
            found.append(self._segment(index, index.firsts[at]))
            limit -= len(found[-1][1])
            at += 1
        return found

    def last_segment(self, log: bytes) -> tuple[int, bytes] | None:
        index = self._logs.get(log)
        return self._segment(index, index.firsts[-1]) if index and index.firsts else None

    def _segment(self, log: _Log, first: int) -> tuple[int, bytes]:
        at, size = log.extents[first]
        return first, os.pread(self._file, size, at)

    def commit(self, changes: Sequence[Change]) -> None:
        if self._end > self._limit:
            self._compact()
        body = _encode(changes)
        if any(change.segments for change in changes):
            space = os.fstatvfs(self._file)
            if space.f_bavail * space.f_frsize < len(body) + _RESERVE:
                raise StorageFull("the disk is full", url=self._url)
        self._apply(self._append(body), body)
        if any(change.drop or change.delete_below for change in changes):
            self._limit = 0  # The next commit checks whether to compact.

    def describe(self) -> Description:
        return Description(
            url=self._url,
            engine="file 1",
            capabilities=CAPABILITIES,
            settings={"sync": _SYNC},
        )

    def close(self) -> None:
        if self._synced:
            with suppress(OSError, StorageFull):  # this frame is optional
                self._append(_encode(()))
        self._release()

    def _release(self) -> None:
        file, self._file = self._file, -1
        if file >= 0:
            os.close(file)

    def _append(self, body: bytes) -> int:
        """Append a frame, sync it, and return the offset of its body.

        After `StorageFull` the file is unchanged. After any other error its state is unknown, and
        the framework poisons the store.
        """
        self._synced = False
        try:
            if self._torn:
                os.ftruncate(self._file, self._end)
                self._torn = False
            self._write(_frame(self._marker, self._number + 1, body), self._end)
        except OSError as error:
            if error.errno not in _NO_SPACE:
                raise
            os.ftruncate(self._file, self._end)
            self._synced = True
            raise StorageFull("the disk is full", url=self._url) from error
        getattr(os, _SYNC)(self._file)
        self._synced = True
        return self._advance(body)

    def _write(self, data: bytes, at: int) -> None:
        if os.pwrite(self._file, data, at) < len(data):
            raise OSError(errno.ENOSPC, "short write")

    def _advance(self, body: bytes) -> int:
        self._number += 1
        self._last, self._end = self._end, self._end + _FRAME.size + len(body)
        return self._end - len(body)

    def _load(self) -> None:
        """Open the file and build the index."""
        self._file = os.open(self._path, os.O_RDWR)
        self._synced = False
        self._number, self._last, self._end = 0, _HEADER_SIZE, _HEADER_SIZE
        self._logs.clear()
        header = os.pread(self._file, _HEADER_SIZE, 0)
        self._marker = header[_FRAME.size :]
        if header[8:] != _frame(_NAME, 0, self._marker)[8:]:
            raise CorruptEntry(0, "the header of the file is corrupt", url=self._url)
        if not header.startswith(_NAME):
            raise StorageMismatch(
                f"{self._path} has the unsupported format {header[:8]!r}", url=self._url
            )
        while (frame := self._frame_at(self._end)) and frame[0] == self._number + 1:
            self._apply(self._advance(frame[1]), frame[1])
        if self._has_later_frame():
            reason = f"the file is corrupt at byte {self._end}, and intact frames follow"
            raise CorruptEntry(0, reason, url=self._url)
        self._torn = os.fstat(self._file).st_size > self._end
        self._limit = self._size_limit()

    def _frame_at(self, at: int) -> tuple[int, bytes] | None:
        """Return the sequence number and body of the frame at this offset, or None if it is not intact."""
        head = os.pread(self._file, _FRAME.size, at)
        if len(head) < _FRAME.size or not head.startswith(self._marker):
            return None
        _, _, number, length = _FRAME.unpack(head)
        if length > os.fstat(self._file).st_size - at - _FRAME.size:
            return None
        body = os.pread(self._file, length, at + _FRAME.size)
        return (number, body) if _frame(self._marker, number, body).startswith(head) else None

    def _has_later_frame(self) -> bool:
        """Return whether an intact frame follows the unreadable part of the file."""
        rest = os.pread(self._file, os.fstat(self._file).st_size - self._end, self._end)
        starts = (found.start() for found in re.finditer(re.escape(self._marker), rest))
        frames = (self._frame_at(self._end + start) for start in starts)
        return any(frame is not None and frame[0] > self._number for frame in frames)

    def _apply(self, start: int, body: bytes) -> None:
        """Update the index from a frame whose body is at offset ``start``."""
        size = int.from_bytes(body[:4])
        at = start + 4 + size
        encoded = msgspec.msgpack.decode(body[4 : 4 + size], type=list[_EncodedChange])
        for key, drop, above, below, meta, sizes in encoded:
            log = self._logs.setdefault(key, _Log())
            if drop:
                log.remove(0)
            if above is not None:
                log.remove(bisect_left(log.firsts, above))
            if below is not None:
                log.remove(0, bisect_left(log.firsts, below))
            for first, length in sizes:
                log.put(first, at, length)
                at += length
            log.meta = log.meta if meta is None else meta
            if not (log.meta or log.firsts):
                del self._logs[key]

    def _size_limit(self) -> int:
        """Return the file size above which the file should be compacted."""
        logs = self._logs.values()
        live = sum(len(log.meta) + sum(size for _, size in log.extents.values()) for log in logs)
        return max(self._options.compact_above, int(self._options.compact_at * live))

    def _compact(self) -> None:
        """Compact the file if needed. This runs before a commit, and is postponed if the disk is full."""
        self._limit = self._size_limit()
        if self._end <= self._limit:
            return
        try:
            self._rewrite()
        except OSError as error:
            self._new.unlink(missing_ok=True)
            if error.errno not in _NO_SPACE:
                raise
            self._limit = 2 * self._end
        else:
            self._release()
            _sync_directory(self._path.parent)
            self._load()

    def _rewrite(self) -> None:
        """Write the live data to a new file, sync it, and rename it over the old one."""
        marker = os.urandom(8)
        descriptor = os.open(self._new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        with open(descriptor, "wb") as file:
            file.write(_frame(_NAME, 0, marker))
            frames = enumerate(self._live_changes(), 1)
            file.writelines(_frame(marker, number, _encode([change])) for number, change in frames)
            file.flush()
            os.fsync(file.fileno())
        self._new.rename(self._path)

    def _live_changes(self) -> Iterator[Change]:
        for key, log in self._logs.items():
            yield Change(log=key, meta=log.meta)
            for at in range(0, len(log.firsts), 16):
                segments = [self._segment(log, first) for first in log.firsts[at : at + 16]]
                yield Change(log=key, segments=segments)


def _frame(marker: bytes, number: int, body: bytes) -> bytes:
    rest = struct.pack(">QQ", number, len(body)) + body
    return marker + crc32(rest).to_bytes(4) + rest


def _encode(changes: Sequence[Change]) -> bytes:
    encoded: list[_EncodedChange] = []
    for each in changes:
        sizes = [(first, len(blob)) for first, blob in each.segments]
        encoded.append((each.log, each.drop, each.delete_from, each.delete_below, each.meta, sizes))
    head = msgspec.msgpack.encode(encoded)
    return b"".join([len(head).to_bytes(4), head, *(b for c in changes for _, b in c.segments)])


def _sync_directory(path: Path) -> None:
    directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)
