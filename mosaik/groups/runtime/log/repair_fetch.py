"""Entries that a disk has lost, and that peers give back.

A replica that cannot read an acknowledged entry takes no part until it has tried this: it asks whoever it is
bonded with, and puts back what fits (`mosaik.storage.Repairable.mend`). So a group whose replicas each lost
another entry is whole again as long as one of them can read each, whoever of them could lead.

What nobody gives back it has to do without, so that the others can count on its vote. But who lacks something
himself cannot lead either, nor who has no log yet: while only such are there, or nobody at all, as when
machines start one after the other, it goes on asking for longer. So whoever takes part with a log says that.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator, Callable, Sequence
from typing import Any, Final
from weakref import WeakKeyDictionary

from mosaik.groups.bonds.bond import Bond, Bonds
from mosaik.groups.bonds.wire import Lack, Lent
from mosaik.primitives.entry import Entry, join_sealed, split_sealed
from mosaik.storage import SEGMENT_SIZE

__all__ = ["LONGEST", "PATIENCE", "Found", "Loans"]

#: Seconds for which peers are asked while one of them takes part, and the longest that they are.
PATIENCE: Final = 3.0
LONGEST: Final = 60.0
#: Seconds before they are asked again. Whoever takes part has said so within so many times as long.
_AGAIN: Final = 0.25
_QUIET: Final = 4
#: Bytes that are lent at once: a gap is a row, the rows of one large entry, or some that lay side by side.
_LIMIT: Final = 16 * SEGMENT_SIZE

Found = Callable[[list[Entry[Any]]], None]
#: Reads entries of this node's log: first, limit in bytes, and what to call with them.
Lend = Callable[[int, int, Found], None]


class Loans:
    """What this replica lends and borrows.

    Args:
        bonds: with whom.
        takes_part: whether this replica runs, and has a log.

    Attributes:
        lend: how its log can be read at the moment; None when it cannot.
    """

    def __init__(self, bonds: Bonds, takes_part: Callable[[], bool]) -> None:
        self._bonds = bonds
        self._takes_part = takes_part
        self._first = 0
        #: When somebody last said that he takes part.
        self._there: WeakKeyDictionary[Bond, float] = WeakKeyDictionary()
        self._given: asyncio.Queue[Sequence[Entry[Any]]] = asyncio.Queue(maxsize=16)
        self.read_for_repair: Lend | None = None

    def received(self, bond: Bond, message: Lack | Lent) -> None:
        """A member lacks something, or gives something.

        Raises:
            CodecError: what it gives are no entries.
        """
        if isinstance(message, Lack):
            if self._takes_part():
                bond.send(Lent(message.first, b""))
            self._lend(bond, message.first)
        elif not message.entries:
            self._there[bond] = asyncio.get_running_loop().time()
        elif message.first == self._first and not self._given.full():
            self._given.put_nowait(split_sealed(message.entries, first=message.first))

    def _lend(self, bond: Bond, first: int) -> None:
        def found(entries: list[Entry[Any]]) -> None:
            if entries and entries[0].index == first and not bond.is_terminated:
                bond.send(Lent(first, join_sealed(entries)))

        if self.read_for_repair is not None:
            self.read_for_repair(first, _LIMIT, found)

    async def borrow(self, first: int) -> AsyncGenerator[Sequence[Entry[Any]]]:
        """What members give from that entry on, one after the other. Those who have not got it say nothing.
        They are asked again after a while: another one may come, or be able to read its log by then."""
        self._first, self._given = first, asyncio.Queue(maxsize=16)
        clock = asyncio.get_running_loop().time
        while True:
            for bond in self._bonds:
                bond.send(Lack(first))
            again = clock() + _AGAIN
            while (left := again - clock()) > 0:
                try:
                    # Not `asyncio.timeout`: it would end what is done with an answer, too.
                    given = await asyncio.wait_for(self._given.get(), left)
                except TimeoutError:
                    break
                yield given

    async def in_vain(self) -> None:
        """Returns when there is no more hope that somebody gives what is asked for."""
        clock = asyncio.get_running_loop().time
        end, left = clock() + LONGEST, PATIENCE
        while left > 0 and clock() < end:
            began = clock()
            await asyncio.sleep(_AGAIN)  # they are asked so often, and answer each time
            lately = clock() - _QUIET * _AGAIN
            if any(self._there.get(bond, -math.inf) >= lately for bond in self._bonds):
                left -= clock() - began
