"""The exchange of entries between members, to repair a corrupt log.

Theory of operation
-------------------
A replica that cannot read an acknowledged entry stays out of the group until it has tried a repair.
It requests the entry from all bonded peers and writes back a response that fits its log
(`LogRepair.repair`). This needs no leader. A group in which every replica has lost
a different entry recovers, as long as each entry is readable on some replica.

If no peer has the entry, the replica must eventually start without it, because the others may need
its vote. But giving up helps only if another replica can lead, and one with a corrupt or empty log
cannot. So a replica that runs with an intact log says so in an empty response. The requester gives up after
`PEER_WAIT` seconds in the presence of such a peer. Otherwise, for example while machines start one after
another, it waits up to `MAX_WAIT`.

If every bonded peer has pruned the entry, the requester gives up at once. It starts without the entry,
and the leader sends it a snapshot.

Giving up loses nothing. The store keeps the intact entries after the corrupt one, even beyond an
installed snapshot (`mosaik.storage.framework.batch`), and this replica goes on serving them to its peers.

The exception is an entry that a lost snapshot covers, because giving up prunes the log up to that snapshot.
The requester then also asks for the snapshot's last entry, and gives up only if a participating peer
has both.
"""

import asyncio
import math
from collections.abc import AsyncGenerator, Callable, Sequence
from typing import Any, Final
from weakref import WeakKeyDictionary, WeakSet

from mosaik.consensus import View
from mosaik.primitives.entry import Entry, join_sealed, split_sealed
from mosaik.primitives.hard_state import LogId
from mosaik.replica.bonds.bond import Bond, Bonds
from mosaik.replica.bonds.wire import RepairRequest, RepairResponse
from mosaik.storage import SEGMENT_SIZE

#: Seconds to keep requesting while a participating peer is present, and in total.
PEER_WAIT: Final = 3.0
MAX_WAIT: Final = 60.0
#: Seconds between requests, and the number of silent intervals after which a peer counts as absent.
_RESEND_INTERVAL: Final = 0.25
_SILENT_INTERVALS: Final = 4
#: The size limit of a response. A gap is one segment, one large entry, or a few adjacent segments.
_MAX_RESPONSE_BYTES: Final = 16 * SEGMENT_SIZE

type EntriesCallback = Callable[[Sequence[Entry[Any]]], None]
#: Reads this node's log. It takes the first index, a limit in bytes, and a callback.
type RepairReader = Callable[[int, int, EntriesCallback], None]


def has_intact_log(view: View) -> bool:
    """Return True if a running replica has log entries, and lost none to corruption or a failed store."""
    return view.last_index > 0 and not view.suspect_index


class RepairFetcher:
    """Fetches intact copies of corrupt log entries from the peers, and answers their requests for such.

    ``reader`` reads this node's log for a peer, and is None while the store is not open. ``pruned_index``
    returns the index of the last entry that is pruned from this node's log and included in its state machine.
    """

    def __init__(
        self,
        bonds: Bonds,
        is_participating: Callable[[], bool],
        pruned_index: Callable[[], int] = lambda: 0,
    ) -> None:
        self._bonds = bonds
        self._is_participating = is_participating
        self._pruned_index = pruned_index
        self._first = 0
        #: The last entry of a lost snapshot that covers the requested one.
        self._covered = LogId()
        #: The peers that have pruned the requested entry.
        self._have_pruned: WeakSet[Bond] = WeakSet()
        #: The peers that have supplied an entry or hold it in their state, by the requested indices.
        self._holders: dict[int, WeakSet[Bond]] = {}
        #: When each peer last reported that it is participating.
        self._last_seen: WeakKeyDictionary[Bond, float] = WeakKeyDictionary()
        self._responses: asyncio.Queue[Sequence[Entry[Any]]] = asyncio.Queue(maxsize=16)
        self.reader: RepairReader | None = None

    def on_message(self, bond: Bond, message: RepairRequest | RepairResponse) -> None:
        """Handle a request or response. Raise `CodecError` if a response holds invalid entries."""
        if isinstance(message, RepairRequest):
            if self._is_participating():
                is_pruned = message.first <= self._pruned_index()
                bond.send(RepairResponse(message.first, b"", is_pruned, is_restored=is_pruned))
            self._serve(bond, message.first)
            return
        if message.first in self._holders and self._shows_entry(message):
            self._holders[message.first].add(bond)
        if not message.entries:
            self._last_seen[bond] = asyncio.get_running_loop().time()
            if message.is_pruned and message.first == self._first:
                self._have_pruned.add(bond)
        elif message.first == self._first and not self._responses.full():
            self._responses.put_nowait(split_sealed(message.entries, first=message.first))

    def _shows_entry(self, response: RepairResponse) -> bool:
        if response.entries and response.first == self._covered.index:
            # The peer may have an uncommitted entry of another term there.
            entries: Sequence[Entry[Any]] = split_sealed(response.entries, first=response.first)
            return entries[0].checksum == self._covered.checksum
        return bool(response.entries) or response.is_restored

    def _serve(self, bond: Bond, first: int) -> None:
        def on_entries(entries: Sequence[Entry[Any]]) -> None:
            if entries and entries[0].index == first and not bond.is_terminated:
                bond.send(RepairResponse(first, join_sealed(entries)))

        if self.reader is not None:
            self.reader(first, _MAX_RESPONSE_BYTES, on_entries)

    async def fetch(self, first: int) -> AsyncGenerator[Sequence[Entry[Any]]]:
        """Ask all peers for the log entries from index ``first`` on, and yield those of each response.

        The request is repeated indefinitely, because a peer may connect or open its store later.
        """
        self._first, self._responses = first, asyncio.Queue(maxsize=16)
        self._holders[first] = WeakSet()
        clock = asyncio.get_running_loop().time
        while True:
            for bond in self._bonds:
                bond.send(RepairRequest(first))
                if (covered := self._covered.index) > first and bond not in self._holders[covered]:
                    bond.send(RepairRequest(covered))
            resend_at = clock() + _RESEND_INTERVAL
            while (remaining := resend_at - clock()) > 0:
                try:
                    # `asyncio.timeout` around the loop would also cancel the consumer's work.
                    entries = await asyncio.wait_for(self._responses.get(), remaining)
                except TimeoutError:
                    break
                yield entries

    def _participants(self) -> list[Bond]:
        recent = asyncio.get_running_loop().time() - _SILENT_INTERVALS * _RESEND_INTERVAL
        return [bond for bond in self._bonds if self._last_seen.get(bond, -math.inf) >= recent]

    def can_replace(self, covered: int) -> bool:
        """Return True if a peer with an intact log has all entries from the corrupt one to ``covered``."""
        ends = [self._holders.get(index, ()) for index in (self._first, covered)]
        return any(all(bond in holders for holders in ends) for bond in self._participants())

    async def wait_until_timeout(self, covered: LogId | None = None) -> None:
        """Wait until it is time to give up fetching the corrupt entry from the peers.

        ``covered`` is the last entry of a lost snapshot that included the corrupt entry, if there
        is one.
        """
        clock = asyncio.get_running_loop().time
        end, remaining = clock() + MAX_WAIT, PEER_WAIT
        self._have_pruned.clear()
        self._covered = covered or LogId()
        self._holders = {self._first: WeakSet(), self._covered.index: WeakSet()}
        while remaining > 0 and clock() < end:
            started_at = clock()
            await asyncio.sleep(_RESEND_INTERVAL)  # Peers respond once per interval.
            if covered and not self.can_replace(covered.index):
                continue
            if {bond in self._have_pruned for bond in self._bonds} == {True}:
                return
            if self._participants():
                remaining -= clock() - started_at
