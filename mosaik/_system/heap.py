"""Keeping glibc's heap small. With another C library, these functions do nothing.

``mosaik node`` calls them, because glibc keeps freed pages, and resident memory would rise slowly while
peers reconnect. The library leaves the allocator of an application's own program alone.

To save some more memory, start the node with ``MALLOC_MMAP_THRESHOLD_=262144`` and
``MALLOC_TRIM_THRESHOLD_=262144``. Every larger block then needs fresh pages, which costs CPU time if values
are large.
"""

import asyncio
import ctypes
import os
from collections.abc import Awaitable, Callable
from typing import Final

from mosaik._system.prctl import IS_LINUX

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_M_ARENA_MAX: Final = -8
#: Bytes from which a block gets its own mapping, whose pages must all be faulted in. Messages, writes
#: and the blocks of a snapshot stay below this, and so reuse their pages.
_LARGE_BLOCK: Final = 4 * 1024 * 1024
#: The free bytes that the end of a heap may keep for the next such buffers.
_SPARE_BYTES: Final = 2 * _LARGE_BLOCK
#: Seconds between calls of `malloc_trim`.
_TRIM_INTERVAL: Final = 10.0


def _find(name: str) -> Callable[..., int] | None:
    return getattr(ctypes.CDLL(None), name, None) if IS_LINUX else None


def map_large_blocks() -> None:
    """Make glibc allocate each large block with its own `mmap`, unless `MALLOC_MMAP_THRESHOLD_` is set.

    By default, glibc raises the threshold for `mmap` to the size of the largest block that was freed, up to
    32 MiB. Large blocks then fragment the heap, and each thread's heap keeps twice that size free at its end.
    This function also makes all threads share one heap, because `malloc_trim` does not release the free bytes
    at the end of any heap but the main one.
    """
    mallopt = _find("mallopt")
    if mallopt is not None and "MALLOC_MMAP_THRESHOLD_" not in os.environ:
        mallopt(_M_MMAP_THRESHOLD, _LARGE_BLOCK)
        mallopt(_M_TRIM_THRESHOLD, _SPARE_BYTES)  # Imports may have raised both already.
        mallopt(_M_ARENA_MAX, 1)


async def trim_heap(run_in_thread: Callable[..., Awaitable[object]]) -> None:
    """Periodically return the heap's free memory pages to the operating system.

    Without this, glibc keeps every free page that lies below a page in use.
    """
    while trim := _find("malloc_trim"):
        await asyncio.sleep(_TRIM_INTERVAL)
        await run_in_thread(trim, 0)
