"""Validate LMDB's two meta pages before LMDB opens the file.

The meta pages are the first two pages. Transaction N writes page N mod 2, and LMDB uses the page
with the higher transaction id without checking anything else. A flipped bit in that id makes LMDB
use an older state, and its next transaction overwrites pages of the real one. A flipped bit in a
size makes it map more than any disk holds.

The layout is that of ``MDB_meta`` in LMDB's mdb.c.
"""

from __future__ import annotations

import struct
from pathlib import Path
from typing import Final, NamedTuple

from mosaik.errors import CorruptEntry

#: The remedy in errors that report corruption.
LMDB_REMEDY: Final = (
    "restore the store from a backup, or remove it and run `mosaik log reset --data-dir DIR`"
)

_MAGIC: Final = 0xBEEFC0DE
#: The fields of a meta page that are checked, in native byte order; see `_Meta`.
_META: Final = struct.Struct("=16xI20xI92xQQ")
_PAGE_SIZES: Final = tuple(256 << power for power in range(8))
#: Slack, in bytes, for pages that LMDB allocated beyond the end of the file and freed without
#: writing them. There are about as many as one transaction changes, which is bounded by the file's
#: size plus the size of its entries.
_UNWRITTEN_SLACK: Final = 1 << 30


class _Meta(NamedTuple):
    magic: int
    page_size: int
    last_page: int
    transaction: int


def check_meta_pages(data: Path, url: str) -> None:
    """Refuse a data file whose meta pages LMDB cannot have written.

    A file that is missing, or is not an LMDB file, is ignored, because LMDB handles those cases
    itself.
    """
    try:
        with data.open("rb") as file:
            content = file.read(2 * _PAGE_SIZES[-1])
    except FileNotFoundError:
        return
    problem = _find_inconsistency(content, data.stat().st_size)
    if problem:
        raise CorruptEntry(0, f"LMDB's meta pages are corrupt: {problem}; {LMDB_REMEDY}", url=url)


def _find_inconsistency(content: bytes, size: int) -> str:
    """Describe the inconsistency in the meta pages, or return an empty string if there is none."""
    if len(content) < _META.size:
        return ""
    even = _Meta(*_META.unpack_from(content))
    if even.magic != _MAGIC:
        return ""
    if even.page_size not in _PAGE_SIZES:
        return f"invalid page size {even.page_size}"
    if len(content) < even.page_size + _META.size:
        return ""
    odd = _Meta(*_META.unpack_from(content, even.page_size))
    if odd.magic != _MAGIC:
        return ""
    if odd.page_size != even.page_size:
        return f"page sizes {even.page_size} and {odd.page_size} differ"
    older, newest = (odd, even) if even.transaction > odd.transaction else (even, odd)
    consecutive = newest.transaction == older.transaction + 1 and even.transaction % 2 == 0
    if newest.transaction and not consecutive:
        return f"transaction ids {even.transaction} and {odd.transaction} are not consecutive"
    if newest.last_page < older.last_page:  # the file never shrinks
        return f"the last page in use went back from {older.last_page} to {newest.last_page}"
    if newest.last_page * newest.page_size > 2 * size + _UNWRITTEN_SLACK:
        return f"{newest.last_page} pages in use, but the file has only {size} bytes"
    return ""
