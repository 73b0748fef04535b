"""Comparing tables, which may differ in the expired keys that they still hold, and copying them."""

from collections.abc import Iterable, Iterator
from itertools import chain

from msgspec.msgpack import encode

from mosaik.replica.sessions.keys.pages import PageStore
from mosaik.replica.sessions.keys.table import FirstUse, KeysAhead, KeyTable
from mosaik.replica.snapshots.contents import LAYOUT, decode_sessions, encode_rows


def remembered(keys: KeyTable, time_ms: int) -> list[FirstUse]:
    """Return the records that have not expired, without their local numbers."""
    if isinstance(keys, KeysAhead):
        applied = keys._applied
        uses = [*map(applied._read, range(applied._first, applied._stop))]
        uses += [use for use in keys._unapplied.values() if use.number >= applied._stop]
    else:
        uses = [*map(keys._read, range(keys._first, keys._stop))]
    return [use._replace(number=0) for use in uses if use.time_ms >= keys._oldest(time_ms)]


def replicated(keys: KeyTable, time_ms: int) -> object:
    """Return a copy of all that decides about a key."""
    return keys.limits, remembered(keys, time_ms), keys._shares.copy()._live(keys._oldest(time_ms))


def chunks_of(keys: KeyTable, pins: list[object] | None = None) -> Iterator[bytes]:
    """Capture a table now, and return the chunks of a snapshot, or of a checkpoint with ``pins``."""
    return chain([encode(LAYOUT)], encode_rows(keys.copy().rows(pins)), [encode([])])


def restored(
    chunks: Iterable[bytes], store: PageStore, pins: list[object] | None = None
) -> KeyTable:
    return decode_sessions(chunks, store, pins).keys
