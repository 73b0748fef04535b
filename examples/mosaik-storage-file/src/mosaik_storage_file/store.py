"""A log store for mosaik in one append-only file.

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
the kernel considers its pages clean, and no later sync writes them. `backend_sync` therefore rewrites that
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
from mosaik.storage import (
    BackendSpec,
    Capability,
    Change,
    Description,
    Layout,
    Location,
    LogStore,
    Size,
)

__all__ = ["CAPABILITIES", "FileLogStore", "FileOptions"]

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


class FileLogStore(LogStore):
    """A `Storage` in one file: ``FileLogStore(path, compact_at=3)`` or ``file:///path?compact_at=3``."""

    backend_spec = BackendSpec(
        scheme="file",
        options=FileOptions,
        layout=Layout.FILE,
        suffix=".log",
        capabilities=CAPABILITIES,
    )

    def backend_open(self, location: Location, options: FileOptions) -> None:
        path = location.path
        assert path is not None, "Layout.FILE always provides a path"
        self.__path = path
        self.__new = path.with_name(path.name + ".new")
        self.__url = location.url.text()
        self.__options = options
        self.__logs: dict[bytes, _Log] = {}
        self.__file = -1
        self.__marker = b""
        self.__number = self.__last = self.__end = self.__limit = 0
        self.__synced = False  # the last frame is known to be complete and synced
        self.__torn = False  # the remains of an unacknowledged frame follow it
        try:
            if not path.exists():
                self.__rewrite()
            self.__load()
        except BaseException:  # close the file on any failure
            self.__release()
            raise

    def backend_sync(self) -> None:
        _sync_directory(self.__path.parent)  # a process may have died between rename and sync
        self.__write(os.pread(self.__file, self.__end - self.__last, self.__last), self.__last)
        getattr(os, _SYNC)(self.__file)
        with suppress(StorageFull):  # a full store can still be read
            self.__append(_encode(()))

    def backend_logs(self) -> list[bytes]:
        return [key for key, log in self.__logs.items() if log.meta]

    def backend_meta(self, log: bytes) -> bytes | None:
        return self.__logs.get(log, _Log()).meta or None

    def backend_segments(
        self, log: bytes, first: int, last: int, limit: int
    ) -> list[tuple[int, bytes]]:
        index = self.__logs.get(log, _Log())
        found: list[tuple[int, bytes]] = []
        at = max(0, bisect_right(index.firsts, first) - 1)
        while at < len(index.firsts) and not (found and (index.firsts[at] > last or limit <= 0)):
            found.append(self.__segment(index, index.firsts[at]))
            limit -= len(found[-1][1])
            at += 1
        return found

    def backend_last_segment(self, log: bytes) -> tuple[int, bytes] | None:
        index = self.__logs.get(log)
        return self.__segment(index, index.firsts[-1]) if index and index.firsts else None

    def __segment(self, log: _Log, first: int) -> tuple[int, bytes]:
        at, size = log.extents[first]
        return first, os.pread(self.__file, size, at)

    def backend_commit(self, changes: Sequence[Change]) -> None:
        if self.__end > self.__limit:
            self.__compact()
        body = _encode(changes)
        if any(change.segments for change in changes):
            space = os.fstatvfs(self.__file)
            if space.f_bavail * space.f_frsize < len(body) + _RESERVE:
                raise StorageFull("the disk is full", url=self.__url)
        self.__apply(self.__append(body), body)
        if any(change.drop or change.delete_below for change in changes):
            self.__limit = 0  # The next commit checks whether to compact.

    def backend_describe(self) -> Description:
        return Description(
            url=self.__url,
            engine="file 1",
            capabilities=CAPABILITIES,
            settings={"sync": _SYNC},
        )

    def backend_close(self) -> None:
        if self.__synced:
            with suppress(OSError, StorageFull):  # this frame is optional
                self.__append(_encode(()))
        self.__release()

    def __release(self) -> None:
        file, self.__file = self.__file, -1
        if file >= 0:
            os.close(file)

    def __append(self, body: bytes) -> int:
        """Append a frame, sync it, and return the offset of its body.

        After `StorageFull` the file is unchanged. After any other error its state is unknown, and
        the framework poisons the store.
        """
        self.__synced = False
        try:
            if self.__torn:
                os.ftruncate(self.__file, self.__end)
                self.__torn = False
            self.__write(_frame(self.__marker, self.__number + 1, body), self.__end)
        except OSError as error:
            if error.errno not in _NO_SPACE:
                raise
            os.ftruncate(self.__file, self.__end)
            self.__synced = True
            raise StorageFull("the disk is full", url=self.__url) from error
        getattr(os, _SYNC)(self.__file)
        self.__synced = True
        return self.__advance(body)

    def __write(self, data: bytes, at: int) -> None:
        if os.pwrite(self.__file, data, at) < len(data):
            raise OSError(errno.ENOSPC, "short write")

    def __advance(self, body: bytes) -> int:
        self.__number += 1
        self.__last, self.__end = self.__end, self.__end + _FRAME.size + len(body)
        return self.__end - len(body)

    def __load(self) -> None:
        """Open the file and build the index."""
        self.__file = os.open(self.__path, os.O_RDWR)
        self.__synced = False
        self.__number, self.__last, self.__end = 0, _HEADER_SIZE, _HEADER_SIZE
        self.__logs.clear()
        header = os.pread(self.__file, _HEADER_SIZE, 0)
        self.__marker = header[_FRAME.size :]
        if header[8:] != _frame(_NAME, 0, self.__marker)[8:]:
            raise CorruptEntry(0, "the header of the file is corrupt", url=self.__url)
        if not header.startswith(_NAME):
            raise StorageMismatch(
                f"{self.__path} has the unsupported format {header[:8]!r}", url=self.__url
            )
        while (frame := self.__frame_at(self.__end)) and frame[0] == self.__number + 1:
            self.__apply(self.__advance(frame[1]), frame[1])
        if self.__has_later_frame():
            reason = f"the file is corrupt at byte {self.__end}, and intact frames follow"
            raise CorruptEntry(0, reason, url=self.__url)
        self.__torn = os.fstat(self.__file).st_size > self.__end
        self.__limit = self.__size_limit()

    def __frame_at(self, at: int) -> tuple[int, bytes] | None:
        """Return the sequence number and body of the frame at this offset, or None if it is not intact."""
        head = os.pread(self.__file, _FRAME.size, at)
        if len(head) < _FRAME.size or not head.startswith(self.__marker):
            return None
        _, _, number, length = _FRAME.unpack(head)
        if length > os.fstat(self.__file).st_size - at - _FRAME.size:
            return None
        body = os.pread(self.__file, length, at + _FRAME.size)
        return (number, body) if _frame(self.__marker, number, body).startswith(head) else None

    def __has_later_frame(self) -> bool:
        """Return whether an intact frame follows the unreadable part of the file."""
        rest = os.pread(self.__file, os.fstat(self.__file).st_size - self.__end, self.__end)
        starts = (found.start() for found in re.finditer(re.escape(self.__marker), rest))
        frames = (self.__frame_at(self.__end + start) for start in starts)
        return any(frame is not None and frame[0] > self.__number for frame in frames)

    def __apply(self, start: int, body: bytes) -> None:
        """Update the index from a frame whose body is at offset ``start``."""
        size = int.from_bytes(body[:4])
        at = start + 4 + size
        encoded = msgspec.msgpack.decode(body[4 : 4 + size], type=list[_EncodedChange])
        for key, drop, above, below, meta, sizes in encoded:
            log = self.__logs.setdefault(key, _Log())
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
                del self.__logs[key]

    def __size_limit(self) -> int:
        """Return the file size above which the file should be compacted."""
        logs = self.__logs.values()
        live = sum(len(log.meta) + sum(size for _, size in log.extents.values()) for log in logs)
        return max(self.__options.compact_above, int(self.__options.compact_at * live))

    def __compact(self) -> None:
        """Compact the file if needed. This runs before a commit, and is postponed if the disk is full."""
        self.__limit = self.__size_limit()
        if self.__end <= self.__limit:
            return
        try:
            self.__rewrite()
        except OSError as error:
            self.__new.unlink(missing_ok=True)
            if error.errno not in _NO_SPACE:
                raise
            self.__limit = 2 * self.__end
        else:
            self.__release()
            _sync_directory(self.__path.parent)
            self.__load()

    def __rewrite(self) -> None:
        """Write the live data to a new file, sync it, and rename it over the old one."""
        marker = os.urandom(8)
        descriptor = os.open(self.__new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        with open(descriptor, "wb") as file:
            file.write(_frame(_NAME, 0, marker))
            frames = enumerate(self.__live_changes(), 1)
            file.writelines(_frame(marker, number, _encode([change])) for number, change in frames)
            file.flush()
            os.fsync(file.fileno())
        self.__new.rename(self.__path)

    def __live_changes(self) -> Iterator[Change]:
        for key, log in self.__logs.items():
            yield Change(log=key, meta=log.meta)
            for at in range(0, len(log.firsts), 16):
                segments = [self.__segment(log, first) for first in log.firsts[at : at + 16]]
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
