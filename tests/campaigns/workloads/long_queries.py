"""Queries that are too long for the event loop scan a table that a client writes, under faults."""

import threading
import time
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack
from functools import partial
from typing import Final, NamedTuple

from mosaik import Machine, Table, command, query
from mosaik.testing import ClusterNode, ProcessEnded, RequestFailed, assert_replicas_agree
from tests.campaigns.faults import BUILT_IN, Fault
from tests.campaigns.workload import FREQUENT_SNAPSHOTS, Caller, Workload

_ROWS: Final = 2000
#: Three times as long as a query may stay on the event loop.
_SCAN_SECONDS: Final = 0.03


class Scan(NamedTuple):
    """The number of moves and the sum of the rows, each time that they were read, without repeats."""

    seen: set[tuple[int, int]]
    is_on_thread: bool


class Shelves(Machine, name="shelves"):
    rows: Table[int, int]
    moves: int = 0

    @command
    def fill(self) -> None:
        self.rows.update(dict.fromkeys(range(_ROWS), 0))

    @command
    def move(self, source: int, target: int) -> None:
        """Add one to the sum of the rows, in two of them."""
        self.rows[source] -= 1
        self.rows[target] += 2
        self.moves += 1

    @query
    def scan(self) -> Scan:
        seen, end = set(), time.thread_time() + _SCAN_SECONDS
        while not seen or time.thread_time() < end:
            seen.add((self.moves, sum(self.rows.values())))
        return Scan(seen, threading.current_thread() is not threading.main_thread())


class LongQueries(Workload):
    """A long query reads one whole state, which has every write that was acknowledged before the call."""

    name = "long-queries"
    machine = f"{__name__}:{Shelves.__name__}"
    snapshots = FREQUENT_SNAPSHOTS

    async def open(self, stack: AsyncExitStack) -> None:
        self._client = await stack.enter_async_context(self.group.client())
        await self._client.execute(Shelves.fill())

    def callers(self) -> list[Caller]:
        on_members = [partial(self._scan_on, node) for node in self.cluster]
        return [self._move, self._scan, *on_members]

    async def _move(self) -> None:
        await self.think(0.005)
        await self._client.execute(Shelves.move(*self.rng.sample(range(_ROWS), 2)))
        self.counts["moves"] += 1

    async def _scan(self) -> None:
        await self.think(0.2)
        before = self.counts["moves"]
        self._verify(await self._client.query(Shelves.scan()), before)

    async def _scan_on(self, node: ClusterNode) -> None:
        await self.think(0.2)
        if not node.is_running:
            return
        before = self.counts["moves"]
        try:
            self._verify(await self.group.through(node).query(Shelves.scan()), before)
        except ProcessEnded:
            self.counts["interrupted"] += 1
        except RequestFailed as error:
            if error.kind != "QueryOffline":
                raise
            self.counts["refused"] += 1

    def _verify(self, scan: Scan, before: int) -> None:
        assert len(scan.seen) == 1, f"the state changed during a query: {sorted(scan.seen)}"
        [(moves, total)] = scan.seen
        assert total == moves, f"the rows show {total} moves, and the counter {moves}"
        assert moves >= before, f"a query saw {moves} moves, after {before} were acknowledged"
        assert moves <= self.counts["moves"] + 1, f"a query saw move {moves} before it was sent"
        self.counts["scans"] += 1
        self.counts["scans on a thread"] += scan.is_on_thread
        self.counts["scans that a write overtook"] += moves < self.counts["moves"]

    async def faults(self) -> AsyncGenerator[Fault]:
        for fault in self.campaign.in_turn(self.fault_rng.sample(BUILT_IN, len(BUILT_IN))):
            yield fault

    async def check(self) -> None:
        moves = self.counts["moves"]
        scan = await self._client.query(Shelves.scan())
        assert scan.seen == {(moves, moves)}, f"{moves} moves made {scan.seen}"
        await assert_replicas_agree(map(self.group.through, self.cluster))

    async def finish(self) -> None:
        for each in ("scans on a thread", "scans that a write overtook"):
            assert self.counts[each], f"there were no {each}"
