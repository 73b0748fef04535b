"""`PageFile`: a file of immutable byte strings (pages), for state machine data that is not kept in memory.

The pages hold a machine's rows and idempotency keys.

Theory of operation
-------------------
`write` returns an *extent*: the position, size and checksum of what it has stored. The caller keeps that, and
the file holds nothing but the pages. So a write that was lost or misplaced, and an outdated file, fail the
checksum as a flipped bit does. The checksum of an encrypted page is its authentication tag.

The number of blocks that a page takes is a power of two, and there is a free list for each exponent, or
*order*. A larger free range is split, but neighbours are joined only by `keep_only` at a start. The file
never shrinks.

After the first failed read, the whole file counts as corrupt. It is a cache, which its owner replaces.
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
    """The seconds that each thread has spent in reads and writes of pages, including waits for the GIL."""

    seconds = 0.0


page_waits: Final = _Waits()


class UnreadablePage(StorageError):
    """A page is corrupt, stale or missing. Nothing that was computed from its file may be used."""


class PageFile:
    """A file of immutable byte strings, called pages. The first write creates it. Any thread may use it.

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
        """Mark a stored page as in use, so that the next call of `keep_only` does not free its space.

        ``extent`` is the page's position, size and checksum, as `write` returned them.
        """
        self._kept.append(extent)

    @property
    def exists(self) -> bool:
        """True once a write has been attempted, or `keep_only` has opened an existing file with pages."""
        return bool(self._end)

    def keep_only(self, extents: Iterable[bytes]) -> None:
        """Open an existing file, and treat all space as free except that of the pages still in use.

        ``extents`` identifies those pages, by the values that `write` returned, without duplicates. Pages
        that were passed to `keep` also stay. Call this before any read or write.
        """
        for block, size in map(_POSITION.unpack_from, sorted([*extents, *self._kept])):
            self._free_range(self._end, block)
            self._end = block + (1 << _order_of(size))
        self._kept.clear()
        if self._end:
            self._open(os.O_RDWR)

    def write(self, page: bytes) -> bytes:
        """Store a page, and return its extent: the encoded position, size and checksum that `read` needs.

        Raise `OSError` if the disk refuses the write.
        """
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
        """Return a page, given the ``extent`` that `write` returned for it, or raise `UnreadablePage`."""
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
        """Release the space of a page for later writes, given the ``extent`` that `write` returned for it.

        This method takes no lock, so a finalizer may call it.
        """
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
        """Empty the file to free its disk space, after `retire` has ended its use.

        Deleting the file frees nothing while it is open, and a traceback may keep it open.
        """
        if self._descriptor >= 0:
            os.ftruncate(self._descriptor, 0)

    def error(self) -> UnreadablePage:
        """Return the exception that reports the failed read which `fault` describes."""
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
    """Return the bytes that a page occupies in its file, given the ``extent`` from `PageFile.write`."""
    return _BLOCK << _order_of(_POSITION.unpack_from(extent)[1])


def _order_of(size: int) -> int:
    return ((size - 1) // _BLOCK).bit_length()
