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
from mosaik.groups.bonds.wire import RepairRequest, RepairResponse
from mosaik.primitives.entry import Entry, join_sealed, split_sealed
from mosaik.storage import SEGMENT_SIZE

__all__ = ["MAX_WAIT", "PEER_WAIT", "EntriesCallback", "RepairFetcher"]

#: Seconds for which peers are asked while one of them takes part, and the longest that they are.
PEER_WAIT: Final = 3.0
MAX_WAIT: Final = 60.0
#: Seconds before they are asked again. Whoever takes part has said so within so many times as long.
_RESEND_INTERVAL: Final = 0.25
_SILENT_INTERVALS: Final = 4
#: Bytes that are lent at once: a gap is a row, the rows of one large entry, or some that lay side by side.
_MAX_RESPONSE_BYTES: Final = 16 * SEGMENT_SIZE

EntriesCallback = Callable[[list[Entry[Any]]], None]
#: Reads entries of this node's log: first, limit in bytes, and what to call with them.
RepairReader = Callable[[int, int, EntriesCallback], None]


class RepairFetcher:
    """What this replica lends and borrows.

    Args:
        bonds: with whom.
        is_participating: whether this replica runs, and has a log.

    Attributes:
        lend: how its log can be read at the moment; None when it cannot.
    """

    def __init__(self, bonds: Bonds, is_participating: Callable[[], bool]) -> None:
        self._bonds = bonds
        self._is_participating = is_participating
        self._first = 0
        #: When somebody last said that he takes part.
        self._last_seen: WeakKeyDictionary[Bond, float] = WeakKeyDictionary()
        self._responses: asyncio.Queue[Sequence[Entry[Any]]] = asyncio.Queue(maxsize=16)
        self.reader: RepairReader | None = None

    def on_message(self, bond: Bond, message: RepairRequest | RepairResponse) -> None:
        """A member lacks something, or gives something.

        Raises:
            CodecError: what it gives are no entries.
        """
        if isinstance(message, RepairRequest):
            if self._is_participating():
                bond.send(RepairResponse(message.first, b""))
            self._serve(bond, message.first)
        elif not message.entries:
            self._last_seen[bond] = asyncio.get_running_loop().time()
        elif message.first == self._first and not self._responses.full():
            self._responses.put_nowait(split_sealed(message.entries, first=message.first))

    def _serve(self, bond: Bond, first: int) -> None:
        def on_entries(entries: list[Entry[Any]]) -> None:
            if entries and entries[0].index == first and not bond.is_terminated:
                bond.send(RepairResponse(first, join_sealed(entries)))

        if self.reader is not None:
            self.reader(first, _MAX_RESPONSE_BYTES, on_entries)

    async def fetch(self, first: int) -> AsyncGenerator[Sequence[Entry[Any]]]:
        """What members give from that entry on, one after the other. Those who have not got it say nothing.
        They are asked again after a while: another one may come, or be able to read its log by then."""
        self._first, self._responses = first, asyncio.Queue(maxsize=16)
        clock = asyncio.get_running_loop().time
        while True:
            for bond in self._bonds:
                bond.send(RepairRequest(first))
            resend_at = clock() + _RESEND_INTERVAL
            while (remaining := resend_at - clock()) > 0:
                try:
                    # Not `asyncio.timeout`: it would end what is done with an answer, too.
                    entries = await asyncio.wait_for(self._responses.get(), remaining)
                except TimeoutError:
                    break
                yield entries

    async def wait_until_timeout(self) -> None:
        """Returns when there is no more hope that somebody gives what is asked for."""
        clock = asyncio.get_running_loop().time
        end, remaining = clock() + MAX_WAIT, PEER_WAIT
        while remaining > 0 and clock() < end:
            began = clock()
            await asyncio.sleep(_RESEND_INTERVAL)  # they are asked so often, and answer each time
            recent = clock() - _SILENT_INTERVALS * _RESEND_INTERVAL
            if any(self._last_seen.get(bond, -math.inf) >= recent for bond in self._bonds):
                remaining -= clock() - began
