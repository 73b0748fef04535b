"""Write and read the part of a checkpoint that lists where a machine's containers are in its page file.

The first chunk describes the collections. The pages of each follow in chunks of extents and bounds. See
`Paging` for checkpoints.
"""

from collections.abc import Iterator
from typing import Any, Final

import msgspec

from mosaik.machines.machine.rows.paged import PagedCollection
from mosaik.machines.machine.rows.pool import Page, PagePool
from mosaik.machines.machine.rows.store import INDEXED, Rows

_CHUNK_PAGES: Final = 4096
#: The totals of a collection. They are saved, because recomputing them would read every page.
_TOTALS: Final = (
    "count",
    "length",
    "key_length",
    "has_encoded_keys",
    "has_encoded_values",
    "hides_values",
)


class _Listed(msgspec.Struct):
    name: str
    head: tuple[int, Any]
    pages: int
    totals: dict[str, int | bool]


_encode: Final = msgspec.msgpack.Encoder().encode
_decode_listed: Final = msgspec.msgpack.Decoder(list[_Listed]).decode
_decode_pages: Final = msgspec.msgpack.Decoder(tuple[list[bytes], list[Any]]).decode


def paged_collections(rows: Rows) -> dict[str, PagedCollection]:
    """Return the containers of the state whose elements can be kept in the page file, by attribute name."""
    return {name: it for name, it in rows.collections.items() if isinstance(it, PagedCollection)}


def list_pages(fork: Rows, pool: PagePool, pins: list[object]) -> Iterator[bytes]:
    """Yield the chunks of a checkpoint that say where each page of the state is in the page file.

    `fork` is a copy of the state. Its pages that are only in memory are written to the file first.

    Every page is added to `pins`, which keeps its space in the page file from being reused.
    """
    collections = paged_collections(fork)
    yield _encode(
        [
            _Listed(name, fork.heads[name], len(it.pages), {of: getattr(it, of) for of in _TOTALS})
            for name, it in collections.items()
        ]
    )
    for collection in collections.values():
        pins.extend(collection.pages)
        for start in range(0, len(collection.pages), _CHUNK_PAGES):
            part = slice(start, start + _CHUNK_PAGES)
            yield _encode(([*map(pool.store, collection.pages[part])], collection.bounds[part]))


def adopt_pages(rows: Rows, pool: PagePool, chunks: Iterator[bytes], pins: list[object]) -> None:
    """Add to `rows` the containers that `list_pages` has written to a checkpoint. `pool` must be new.

    Every page is added to `pins`, which keeps its space in the page file from being reused.
    """
    # A copy of a dict's keys shares pages with it, and each extent must be freed only once.
    known: dict[bytes, Page] = {}
    found = [(each, *_read(each, pool, chunks, known)) for each in _decode_listed(next(chunks))]
    pool.file.keep_only(known)
    pins.extend(known.values())
    for listed, pages, bounds in found:
        collection = PagedCollection(pool, is_indexed=listed.head[0] == INDEXED)
        for name in _TOTALS:
            setattr(collection, name, listed.totals[name])
        collection.adopt(pages, bounds)
        rows.heads[listed.name] = listed.head
        rows.collections[listed.name] = collection


def _read(
    listed: _Listed, pool: PagePool, chunks: Iterator[bytes], known: dict[bytes, Page]
) -> tuple[list[Page], list[Any]]:
    pages: list[Page] = []
    bounds: list[Any] = []
    while len(pages) < listed.pages:
        extents, more = _decode_pages(next(chunks))
        known.update({each: Page(pool, each) for each in extents if each not in known})
        pages += map(known.__getitem__, extents)
        bounds += more
    return pages, bounds
