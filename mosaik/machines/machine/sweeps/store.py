"""Store the progress of each `Sweep` in the machine's state.

Each sweep is driven by the timer with the same key.
"""

from collections.abc import Iterator, Mapping
from enum import StrEnum
from typing import Any, Final

import msgspec

from mosaik.machines.machine.rows.store import DEFINE, DELETE, DROP, PUT, SORTED, Change, Rows

SWEEPS: Final = "@sweeps"
#: Starts the name of the collection that has the keys of a dict for a backfill.
KEYS_PREFIX: Final = "@keys "
#: The rows of a sweep's first slice.
FIRST_LIMIT: Final = 32
#: An attribute up to this size needs no sweep. It is handled at once, when the new spec is prepared.
_SMALL_ROWS: Final = 500
_SMALL_BYTES: Final = 256 << 10


class SweepKind(StrEnum):
    """What a sweep does to each row. The values are part of the log format."""

    INDEX = "index"
    DELETION = "deletion"
    BACKFILL = "backfill"


class Sweep(msgspec.Struct, frozen=True, omit_defaults=True):
    """The progress of one background pass over all rows of the attribute `source`.

    Such a *sweep* builds an index, deletes the values of retired fields, or runs a backfill.

    Attributes:
        name: The stored name of the index or the backfill. For a deletion, it is the source's name.
        total: The number of rows that the sweep expects to visit. `done` counts those visited so far.
        cursor: The sort key of the last row that it has visited, or None before the first.
        end: The last sort key to visit, or None to go on until there is no further row.
        limit: The most rows that the sweep's next step may visit.
        definition: The text of an index's definition.
        then: The encoded command to run after a backfill. When the last row was visited, this command moves
            to the backfill's timer, and `is_finished` is set.
        fault: Why the sweep has stopped, or "". The text may quote keys, but never values.
        start: The lowest sort key to visit, for a backfill over a range of a table.
    """

    kind: SweepKind
    name: str
    source: str
    total: int
    done: int = 0
    cursor: int | bytes | None = None
    end: int | bytes | None = None
    limit: int = FIRST_LIMIT
    definition: str = ""
    then: bytes = b""
    is_finished: bool = False
    fault: str = ""
    start: bytes = b""


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Sweep).decode


def own_key(kind: SweepKind, name: str) -> str:
    """Return the key of the timer that drives one of mosaik's own sweeps: an index build or a deletion."""
    return f"@{kind} {name}"


def needs_slices(rows: Rows, name: str) -> bool:
    """Return True if an attribute is too large to process at once, and needs a background job instead."""
    count, size = rows.size_of(name)
    return name in rows.collections and (count > _SMALL_ROWS or size > _SMALL_BYTES)


def count_sweeps(rows: Rows) -> int:
    """Return the number of unfinished sweeps."""
    return rows.collections[SWEEPS].count if SWEEPS in rows.collections else 0


def find_sweep(rows: Rows, key: str) -> Sweep | None:
    """Return the sweep that the timer `key` drives, or None."""
    sweeps = rows.collections.get(SWEEPS)
    row: Any = None if sweeps is None else sweeps.get(key.encode())
    return None if row is None else _decode(row[1])


def sweeps_in(rows: Rows) -> Iterator[tuple[str, Sweep]]:
    """Yield each sweep with its key."""
    for sort_keys, _, cells in (
        rows.collections[SWEEPS].scan() if SWEEPS in rows.collections else ()
    ):
        yield from zip(map(bytes.decode, sort_keys), map(_decode, cells), strict=True)


def sweep_changes(rows: Rows, staged: Mapping[str, Sweep | None]) -> list[Change]:
    """Return the row changes that store sweeps by key. A value of None removes that sweep."""
    changes: list[Change] = []
    count = count_sweeps(rows)
    for key, sweep in staged.items():
        exists = find_sweep(rows, key) is not None
        count += (sweep is not None) - exists
        if sweep is not None:
            changes.append((PUT, SWEEPS, key.encode(), None, _encode(sweep)))
        elif exists:
            changes.append((DELETE, SWEEPS, key.encode()))
        # A backfill over a dict gets an integer `end` when its keys are copied. A sweep without one is a new
        # sweep under the same key, so the old copy is dropped.
        if KEYS_PREFIX + key in rows.heads and (sweep is None or type(sweep.end) is not int):
            changes.append((DROP, KEYS_PREFIX + key))
    if changes and SWEEPS not in rows.heads:
        return [(DEFINE, SWEEPS, SORTED, None), *changes]
    return [*changes, (DROP, SWEEPS)] if changes and not count else changes
