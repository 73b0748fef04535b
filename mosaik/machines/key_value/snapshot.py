"""Encode and decode the snapshot of a `KeyValue` machine without stalling the event loop.

The first chunk holds the last lease id, the last inherited one, and the numbers of leases and items.
Then come the leases by id, the items by key, and the event history. A worker thread holds the
interpreter lock for the whole of one call into C, so every step except the first copy handles one
bounded chunk.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from mosaik.errors import CodecError
from mosaik.machines.key_value.leases import LeaseRecord
from mosaik.machines.key_value.results import Item
from mosaik.machines.key_value.store import Store
from mosaik.primitives.encoding.chunks import decode_records, drain, encode_records
from mosaik.primitives.encoding.codec import Codec

_header_codec: Final[Codec[tuple[int, int, int, int]]] = Codec(tuple[int, int, int, int])


def encode_store(store: Store) -> Iterator[bytes]:
    """Copy the state now, and return an iterator that encodes the copy."""
    leases, items = list(store.leases.records.values()), store.items
    header = (store.leases.last_id, store.leases.inherited, len(leases), len(items))
    return chain(
        [_header_codec.encode(header)],
        encode_records(drain(leases), lambda lease: len(lease.lock) + len(lease.value)),
        encode_records(items.snapshot(), lambda item: len(item.key) + len(item.value)),
        store.history.snapshot(),
    )


def decode_store(store: Store, chunks: Iterable[bytes]) -> None:
    """Replace the state with the one that `encode_store` encoded.

    Raises:
        CodecError: A chunk is invalid, missing or surplus.
    """
    remaining = iter(chunks)
    last_id, inherited, leases, items = _header_codec.decode(next(remaining, b""))
    store.clear()
    store.leases.last_id, store.leases.inherited = last_id, inherited
    for lease in decode_records(remaining, LeaseRecord, leases):
        store.leases.add(lease)
    for item in decode_records(remaining, Item, items):
        store.add(item)
    store.history.restore(remaining)
    if next(remaining, None) is not None:
        raise CodecError("the snapshot of a KeyValue machine has surplus chunks")
