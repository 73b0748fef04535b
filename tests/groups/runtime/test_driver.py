"""What becomes of calls when a replica's life in a history ends, as consensus tells the driver."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, cast

import pytest

from mosaik.consensus import (
    Consensus,
    Effects,
    Event,
    EventKind,
    Input,
    ReadReady,
    ReadRequest,
    View,
)
from mosaik.errors import ClusterLost, MosaikError, Offline, QueryOffline
from mosaik.groups.bonds.bond import BondTable
from mosaik.groups.config import GroupConfig
from mosaik.groups.runtime.driver import Driver
from mosaik.groups.runtime.request import WriteRequest
from mosaik.groups.runtime.state import GroupState
from mosaik.machines import Counter
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.ids import PeerId
from mosaik.primitives.membership import Configuration, Replica
from tests.groups.fakes import FAST, KEY
from tests.waiting import until

ME = Replica(b"p" * 32, b"s" * 16, 0)


class Script:
    """Stands where consensus does, and has one step's effects at a time."""

    def __init__(self) -> None:
        self.log: list[Entry[Any]] = []
        self.applicable = 0
        self.then: Callable[[Effects, Sequence[Input]], None] | None = None

    @property
    def view(self) -> View:
        return View(
            term=1,
            leader=ME,
            is_leader=True,
            commit_index=self.applicable,
            applicable_index=self.applicable,
            last_index=len(self.log),
            cluster_id=b"h",
            bootstrapped=True,
            online=True,
            configuration=Configuration(),
            role="leader",
        )

    def entries(self, first: int, last: int) -> list[Entry[Any]]:
        return self.log[first - 1 : last]

    def step(self, inputs: Sequence[Input], now: float, wall_ms: int) -> Effects:
        effects = Effects(deadline=now + 3600)
        if self.then is not None:
            then, self.then = self.then, None
            then(effects, inputs)
        return effects


class Stage:
    """A replica over a script."""

    def __init__(self) -> None:
        machine = Counter()
        config = GroupConfig(KEY, FAST, machine.signature())
        self.failed: list[MosaikError] = []
        self.driver = Driver(
            PeerId.from_bytes(ME.peer),
            config,
            machine,
            BondTable(),
            GroupState(),
            on_storage_error=self.failed.append,
            on_fatal=self.failed.append,
            on_left=lambda: None,
        )
        self.core = Script()
        self.driver.attach(cast("Consensus", self.core), cast("Any", None))

    async def plays(self, then: Callable[[Effects, Sequence[Input]], None]) -> None:
        """Has the next step come to this."""
        self.core.then = then
        self.driver._core_due = 0.0
        self.driver.wake()
        await until(lambda: self.core.then is None)

    def asks(self) -> asyncio.Future[int]:
        answer: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self.driver.reads.submit(Counter.Value(), cast("Any", answer))
        self.driver.wake()
        return answer


def increments(count: int) -> list[Entry[Any]]:
    payload = Codec[Any](Counter().command_type).encode(Counter.Increment(1))
    entries: list[Entry[Any]] = []
    for index in range(1, count + 1):
        before = entries[-1].checksum if entries else 0
        entries.append(seal(EntryKind.COMMAND, index, 1, index, payload, before))
    return entries


async def test_a_read_of_a_history_that_ended_is_not_answered_from_the_next() -> None:
    """Its index is one of the old log; the new log reaches it in the middle of its past."""
    stage = Stage()
    answer = stage.asks()

    def confirm(effects: Effects, inputs: Sequence[Input]) -> None:
        effects.results = [
            ReadReady(one.token, 5) for one in inputs if isinstance(one, ReadRequest)
        ]

    def abandon(effects: Effects, _: Sequence[Input]) -> None:
        effects.reset_machine = True
        effects.events = [Event(EventKind.ABANDONED, "into another")]

    await stage.plays(confirm)
    assert not answer.done()
    await stage.plays(abandon)
    with pytest.raises(QueryOffline, match="the history ended"):
        await answer
    stage.core.log, stage.core.applicable = increments(9), 5
    await stage.plays(lambda effects, inputs: None)
    assert stage.driver.applier.applied == 5


@pytest.mark.parametrize(
    ("notices", "outcome", "why"),
    [
        ([], Offline, "this node found no leader to join, or its"),
        ([EventKind.ABANDONED], Offline, "this node found no leader to join, or its"),
        ([EventKind.CLUSTER_LOST], ClusterLost, "ended in flight"),
    ],
)
async def test_only_a_lost_history_leaves_commands_in_doubt(
    notices: list[EventKind], outcome: type[MosaikError], why: str
) -> None:
    """An attempt that failed, and a history that was dissolved, never held one."""
    stage = Stage()
    pending: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    call = WriteRequest([1], [b"x"], cast("Any", pending), many=False, feed=False)
    stage.driver.pipeline.submit(call)

    def end(effects: Effects, _: Sequence[Input]) -> None:
        effects.reset_machine = True
        effects.events = [Event(notice) for notice in notices]

    await stage.plays(lambda effects, inputs: None)
    await stage.plays(end)
    with pytest.raises(outcome, match=why):
        await pending
    assert not stage.failed
