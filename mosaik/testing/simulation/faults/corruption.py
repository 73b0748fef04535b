"""What damage makes of the rows of a closed log."""

from __future__ import annotations

import random
from bisect import bisect_right
from collections.abc import Callable
from typing import Final

from mosaik.testing.simulation.world.disk import SimDisk, groups_on

__all__ = [
    "Spoilt",
    "flipped",
    "rotten_at_its_end",
    "spoil_any_row",
    "spoil_from",
    "spoil_within",
    "torn",
]

#: Answers what is read where a row was written.
Spoilt = Callable[[bytes, random.Random], bytes]
#: An index past every log: only the newest row is spoilt from there on.
_END: Final = 2**63


def spoil_from(disk: SimDisk, spoilt: Spoilt, chance: random.Random, index: int = _END) -> None:
    """Spoils the row that holds an entry, and all newer ones; only the newest row when no index is given."""
    for log in groups_on(disk.rows):
        firsts = disk.rows.firsts(log)
        for first in firsts[max(0, bisect_right(firsts, index) - 1) :]:
            _spoil(disk, log, first, spoilt, chance)


def spoil_any_row(disk: SimDisk, spoilt: Spoilt, chance: random.Random) -> None:
    """Spoils one row of each log."""
    for log in groups_on(disk.rows):
        firsts = disk.rows.firsts(log)
        if firsts:
            _spoil(disk, log, chance.choice(firsts), spoilt, chance)


def spoil_within(
    disk: SimDisk, spoilt: Spoilt, chance: random.Random, first: int, last: int
) -> None:
    """Spoils a row of each log that holds entries from the first to the last index, and no others. Perhaps it
    takes the next ones along, as far as that is true of them: small rows lie on one page."""
    for log in groups_on(disk.rows):
        firsts = disk.rows.firsts(log)
        ends = [*firsts[1:], disk.contents.last + 1 if disk.contents is not None else 0]
        within = [
            row for row, end in zip(firsts, ends, strict=True) if first <= row < end <= last + 1
        ]
        if within:
            start = chance.randrange(len(within))
            for row in within[start : start + chance.choice((1, 1, 4))]:
                _spoil(disk, log, row, spoilt, chance)


def _spoil(disk: SimDisk, log: bytes, first: int, spoilt: Spoilt, chance: random.Random) -> None:
    disk.rows.spoil(log, first, lambda blob: spoilt(blob, chance))
    disk.tamper()


def torn(blob: bytes, chance: random.Random) -> bytes:
    """A part of a row was written."""
    written = chance.randrange(len(blob))
    return blob[:written] + bytes(len(blob) - written)


def rotten_at_its_end(blob: bytes, chance: random.Random) -> bytes:
    """One bit of the last bytes flipped."""
    return _with_a_flip(blob, len(blob) - 1 - chance.randrange(4), chance)


def flipped(blob: bytes, chance: random.Random) -> bytes:
    """One bit flipped."""
    return _with_a_flip(blob, chance.randrange(len(blob)), chance)


def _with_a_flip(blob: bytes, at: int, chance: random.Random) -> bytes:
    return blob[:at] + bytes([blob[at] ^ (1 << chance.randrange(8))]) + blob[at + 1 :]
