"""`PageFile`: immutable byte strings in one file, for the rows and idempotency keys that are not in memory.

Theory of operation
-------------------
`write` returns an *extent*: the position, size and checksum of what it has stored. The caller keeps that,
and the file holds nothing but the pages. So a write that was lost or misplaced, and a file from an earlier
time, fail the checksum as a flipped bit does. The checksum of an encrypted page is its authentication tag.

A page takes a power of two of blocks, and there is a free list for each such *order*. A larger free range is
split, but neighbours are joined only by `keep_only` at a start. The file never shrinks.

The first failed read condemns the whole file. It is a cache, which its owner replaces.
"""

import os
import struct
import threading
import weakref
import zlib
from collections.abc import Callable, Iterable
from contextlib import nullcontext
from errno import EBADF
from pathlib import Path
from time import perf_counter
from typing import Final

from mosaik._system.files import open_file, read_at, write_at
from mosaik._system.fs import exists, make_private_directory
from mosaik._system.syncs import sync_data
from mosaik.errors import StorageError
from mosaik.primitives.encryption import EncryptionKey

#: Only whole blocks are written, because the kernel would first have to read a partial one.
_BLOCK: Final = 4096
#: An extent is the first block and the number of bytes, and then the checksum.
_POSITION: Final = struct.Struct(">II")
_ORDERS: Final = 32
_TAG_BYTES: Final = 16
#: zlib gives up the interpreter lock for more bytes, and a busy thread may then keep it for milliseconds.
_CRC_BYTES: Final = 5 << 10
_CONTEXT: Final = b"page"
#: The most seconds that one read or write counts. The whole process may have been paused in it.
_LONGEST_WAIT: Final = 0.02


class _Waits(threading.local):
    """The seconds that a thread has waited for reads and writes, and then for the interpreter lock."""

    seconds = 0.0


page_waits: Final = _Waits()


class UnreadablePage(StorageError):
    """A page is corrupt, stale or missing. Nothing that was computed from its file may be used."""


class PageFile:
    """The file at ``path``, which the first write creates. Any thread may use it.

    Attributes:
        on_fault: Called by each failed read before that raises, in the reader's thread.
        fault: Why a read has failed, or empty.
        write_error: Why the last write failed, or empty.
    """

    def __init__(self, path: Path, key: EncryptionKey | None) -> None:
        self.path: Final = path
        self.on_fault: Callable[[], object] = lambda: None
        self.fault = ""
        self.write_error = ""
        self._key: Final = key
        self._descriptor = -1
        self._is_writable = True
        #: The first blocks of the free ranges, by their order.
        self._free: Final[list[list[int]]] = [[] for _ in range(_ORDERS)]
        self._end = 0
        self._kept: Final[list[bytes]] = []
        self._allocating: Final = threading.Lock()
        self._seeking: Final = nullcontext() if hasattr(os, "pread") else threading.Lock()

    @property
    def size(self) -> int:
        """The size of the file in bytes, including the space that is free for new pages."""
        return self._end * _BLOCK

    def keep(self, extent: bytes) -> None:
        """Add an extent to the extents that the next call of `keep_only` keeps."""
        self._kept.append(extent)

    @property
    def exists(self) -> bool:
        """True once a write has been attempted, or `keep_only` has found pages."""
        return bool(self._end)

    def keep_only(self, extents: Iterable[bytes]) -> None:
        """Open an existing file, in which all but these distinct extents are free. Call it first."""
        for block, size in map(_POSITION.unpack_from, sorted([*extents, *self._kept])):
            self._free_range(self._end, block)
            self._end = block + (1 << _order_of(size))
        self._kept.clear()
        if self._end:
            self._open(os.O_RDWR)

    def write(self, page: bytes) -> bytes:
        """Store a page, and return its extent. Raise `OSError` if the disk refuses it."""
        if not self._is_writable:
            raise OSError(EBADF, "the page file is no longer in use")
        data = page if self._key is None else self._key.encrypt(page, _CONTEXT)
        block = self._allocate(_order_of(len(data)))
        extent = _POSITION.pack(block, len(data)) + self._checksum(data)
        try:
            self._write_blocks(block, data + bytes(-len(data) % _BLOCK))
        except OSError as error:
            self.write_error = error.strerror or type(error).__name__
            self.free(extent)
            raise
        self.write_error = ""
        return extent

    def read(self, extent: bytes) -> bytes:
        """Return the page for which `write` has returned an extent, or raise `UnreadablePage`."""
        block, size = _POSITION.unpack_from(extent)
        started = perf_counter()
        try:
            with self._seeking:
                data = read_at(self._descriptor, size, block * _BLOCK)
        except OSError as error:
            raise self._condemn(f"block {block} cannot be read: {error.strerror}") from error
        page_waits.seconds += min(perf_counter() - started, _LONGEST_WAIT)
        page = data if self._key is None else self._key.decrypt(data, _CONTEXT)
        if page is None or self._checksum(data) != extent[_POSITION.size :]:
            raise self._condemn(f"block {block} fails its checksum")
        return page

    def free(self, extent: bytes) -> None:
        """Let a later page overwrite this extent. This method takes no lock, so a finalizer may call it."""
        block, size = _POSITION.unpack_from(extent)
        self._free[_order_of(size)].append(block)

    def sync(self) -> None:
        """Make the pages that were written so far durable."""
        if self._descriptor >= 0:
            sync_data(self._descriptor)

    def retire(self) -> None:
        """Refuse further writes. The pages stay readable for as long as this object is referred to."""
        self._is_writable = False
        self.on_fault = lambda: None

    def truncate(self) -> None:
        """Give back the room of a retired file. Deleting it does not, while a traceback keeps it open."""
        if self._descriptor >= 0:
            os.ftruncate(self._descriptor, 0)

    def error(self) -> UnreadablePage:
        """Return the error for the `fault`."""
        message = f"the page file {self.path} is corrupt: {self.fault}"
        remedy = "The node rebuilds it. If this recurs, check the disk"
        return UnreadablePage(f"{message}. {remedy}", is_transient=True)

    def _condemn(self, fault: str) -> UnreadablePage:
        self.fault = fault
        self.on_fault()
        return self.error()

    def _checksum(self, data: bytes) -> bytes:
        if self._key is not None:
            return data[-_TAG_BYTES:]
        checksum = 0
        for start in range(0, len(data), _CRC_BYTES):
            checksum = zlib.crc32(data[start : start + _CRC_BYTES], checksum)
        return checksum.to_bytes(4)

    def _allocate(self, order: int) -> int:
        with self._allocating:
            for larger in range(order, self._end.bit_length()):
                if self._free[larger]:
                    block = self._free[larger].pop()
                    self._free_range(block + (1 << order), block + (1 << larger))
                    return block
            block = self._end
            self._end += 1 << order
            return block

    def _free_range(self, start: int, stop: int) -> None:
        while start < stop:
            order = (stop - start).bit_length() - 1
            self._free[order].append(start)
            start += 1 << order

    def _write_blocks(self, block: int, data: bytes) -> None:
        if self._descriptor < 0:
            self._create()
        done, started = 0, perf_counter()
        with self._seeking:
            while done < len(data):
                done += write_at(self._descriptor, data[done:], block * _BLOCK + done)
        page_waits.seconds += min(perf_counter() - started, _LONGEST_WAIT)

    def _create(self) -> None:
        for directory in reversed([each for each in self.path.parents if not exists(each)]):
            make_private_directory(directory)
        self._open(os.O_RDWR | os.O_CREAT)

    def _open(self, flags: int) -> None:
        descriptor = open_file(self.path, flags, movable=True)
        # A fork of the rows may be read by any thread at any later time, also while the process exits.
        weakref.finalize(self, os.close, descriptor).atexit = False
        self._descriptor = descriptor


def room_of(extent: bytes) -> int:
    """Return the bytes of the file that a page takes."""
    return _BLOCK << _order_of(_POSITION.unpack_from(extent)[1])


def _order_of(size: int) -> int:
    return ((size - 1) // _BLOCK).bit_length()
