"""LMDB's two meta pages, looked at before LMDB believes them.

They lie at the file's beginning. Transaction N writes page N mod 2, and the greater number counts. LMDB
compares nothing else. So a flipped bit in a number makes it take an earlier state for the newest one, and its
next transaction writes over pages that the real one uses. A flipped bit in a size makes it map more than any
disk has.

The format is that of ``MDB_meta`` in LMDB's mdb.c.
"""

from __future__ import annotations

import struct
from pathlib import Path
from typing import Final, NamedTuple

from mosaik.errors import CorruptEntry

__all__ = ["LMDB_REMEDY", "check_meta_pages"]

#: What to do about damage.
LMDB_REMEDY: Final = (
    "restore the store from a backup, or remove it and run `mosaik log reset --data-dir DIR`"
)

_MAGIC: Final = 0xBEEFC0DE
#: A page's header; magic; after some of no interest here the size of pages, the last page that is in use, and
#: the transaction. In the machine's own order of bytes.
_META: Final = struct.Struct("=16xI20xI92xQQ")
_PAGE_SIZES: Final = tuple(256 << power for power in range(8))
#: LMDB may take pages beyond the file's end and give them back without writing them: about as many as the
#: transaction changes, which is no more than there are, or than its entries need. In bytes.
_BEYOND: Final = 1 << 30


class _Meta(NamedTuple):
    magic: int
    page_size: int
    last_page: int
    transaction: int


def check_meta_pages(data: Path, url: str) -> None:
    """Refuses a file whose meta pages cannot be what LMDB wrote.

    Says nothing of a file that is not there, or not LMDB's: LMDB tells of that.

    Raises:
        CorruptEntry: they contradict each other, or the file's size.
    """
    try:
        with data.open("rb") as file:
            content = file.read(2 * _PAGE_SIZES[-1])
    except FileNotFoundError:
        return
    wrong = _contradiction(content, data.stat().st_size)
    if wrong:
        raise CorruptEntry(
            0,
            f"LMDB's meta pages are damaged: {wrong}; {LMDB_REMEDY}",
            url=url,
        )


def _contradiction(content: bytes, size: int) -> str:
    """What is wrong with the meta pages at a file's beginning; empty if nothing is."""
    if len(content) < _META.size:
        return ""
    even = _Meta(*_META.unpack_from(content))
    if even.magic != _MAGIC:
        return ""
    if even.page_size not in _PAGE_SIZES:
        return f"pages of {even.page_size} bytes"
    if len(content) < even.page_size + _META.size:
        return ""
    odd = _Meta(*_META.unpack_from(content, even.page_size))
    if odd.magic != _MAGIC:
        return ""
    if odd.page_size != even.page_size:
        return f"pages of {even.page_size} and of {odd.page_size} bytes"
    older, newest = (odd, even) if even.transaction > odd.transaction else (even, odd)
    follows = newest.transaction == older.transaction + 1 and even.transaction % 2 == 0
    if newest.transaction and not follows:
        return f"transactions {even.transaction} and {odd.transaction} do not follow each other"
    if newest.last_page < older.last_page:  # a file never shrinks
        return f"{older.last_page} pages in use, and {newest.last_page} afterwards"
    if newest.last_page * newest.page_size > 2 * size + _BEYOND:
        return f"{newest.last_page} pages in use, in a file of {size} bytes"
    return ""
