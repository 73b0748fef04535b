"""The model of the ledger's accounts, whose rows are on disk.

Accounts with an even key stay, so each backfill must visit them once. Those with an odd key come and go.
"""

import random
import zlib
from collections.abc import Iterable
from typing import Final, NamedTuple

from mosaik.state_machine.protocol.calls import Command
from tests.campaigns.workloads.endurance.machines import ACCOUNT_KEYS, Ledger

__all__ = ["RowModel", "Scan", "summarize"]

#: The accounts that hold the value to be erased. They share their pages with others.
_MARKED: Final = ACCOUNT_KEYS[1::200]
_NOTE_BYTES: Final = 48


class Scan(NamedTuple):
    """What a member's rows amount to. ``visits`` has each distinct count of the accounts that stay."""

    rows: int
    checksum: int
    visits: list[int]


def summarize(rows: Iterable[tuple[int, str, int]]) -> Scan:
    """Summarize keys with their notes and visits, in their order."""
    count, checksum, seen = 0, 0, set[int]()
    for key, note, visits in rows:
        count += 1
        checksum = zlib.crc32(f"{key} {note}\n".encode(), checksum)
        if key % 2 == 0:
            seen.add(visits)
    return Scan(count, checksum, sorted(seen))


class RowModel:
    """Makes the commands that write accounts, and expects each of them to be applied."""

    def __init__(self, writers: int, seed: int) -> None:
        self._rng: Final = random.Random(seed)
        self._notes: Final[dict[int, str | None]] = {}
        self._keys: Final = [key for key in ACCOUNT_KEYS if key not in _MARKED]
        self._writers: Final = writers

    def fill(self) -> list[Command[None]]:
        """Create as many accounts as there will be on average."""
        return [self._draw(self._keys[at : at + 50]) for at in range(0, len(self._keys), 50)]

    def change(self, writer: int) -> Command[None]:
        """Change a few accounts. Writers share none, so the order of their commands does not matter."""
        return self._draw(self._rng.sample(self._keys[writer :: self._writers], 2))

    def mark(self, value: str | None) -> Command[None]:
        """Store a value in the marked accounts, or delete them."""
        return self._write(dict.fromkeys(_MARKED, value))

    def check(self, member: str, scan: Scan, backfills: int) -> None:
        notes = sorted(self._notes.items())
        expected = summarize((key, note, backfills) for key, note in notes if note is not None)
        assert scan == expected, f"{member} has {scan}, and the model {expected}"

    def _draw(self, keys: Iterable[int]) -> Command[None]:
        notes: dict[int, str | None] = {}
        for key in keys:
            exists = key % 2 == 0 or self._rng.random() < 0.5
            notes[key] = self._rng.randbytes(_NOTE_BYTES).hex() if exists else None
        return self._write(notes)

    def _write(self, notes: dict[int, str | None]) -> Command[None]:
        self._notes.update(notes)
        return Ledger.annotate(notes)
