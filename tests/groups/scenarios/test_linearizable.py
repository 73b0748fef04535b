"""A group stays linearizable while its leader changes under load."""

import asyncio
import random
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from mosaik.errors import MosaikError, OutcomeUnknown
from mosaik.groups import Consistency, Group
from mosaik.machines import Map
from mosaik.testing.linearizability import History, MapModel, Operation, check_linearizable
from tests.support.members import DISKLESS, AnyGroup, Members
from tests.testing.linearizability.kinds import is_exchange, is_read
from tests.testing.linearizability.stale import assert_linearizable_and_stale_read_caught
from tests.testing.linearizability.vacuity import assert_not_vacuous
from tests.waiting import until

KEYS = ("a", "b", "c")
CLIENTS = 6
CHANGES = 4


class Recorder:
    """Concurrent clients of a group, and the history of their operations.

    Attributes:
        history: The operations of all clients.
        changes: The start and end of each leader change, on the history's clock.
        stop: Set when the clients should finish.
    """

    def __init__(self, groups: list[AnyGroup], seed: int) -> None:
        self.history = History()
        self.changes: list[tuple[int, int]] = []
        self.stop = asyncio.Event()
        self._groups = groups
        self._seed = seed
        self._number = 0

    async def client(self, number: int) -> None:
        rng = random.Random(self._seed * 100 + number)
        known: dict[str, int | None] = dict.fromkeys(KEYS)
        while not self.stop.is_set():
            group, key = rng.choice(self._groups), rng.choice(KEYS)
            self._number += 1
            asked: Any = Map.Get(key)
            if (chance := rng.random()) < 0.3:
                asked = Map.Exchange(key, known[key], self._number)
            elif chance < 0.5:
                asked = Map.Insert(key, self._number)
            elif chance < 0.6:
                asked = Map.Remove(key)
            operation = self.history.begin(key, asked, client=number)
            try:
                if isinstance(asked, Map.Get):
                    result = await group.query(asked, Consistency.STRONG)
                    known[key] = result
                else:
                    result = (await group.execute(asked)).result
            except OutcomeUnknown:
                self.history.mark_unknown(operation)
            except MosaikError:
                self.history.discard(operation)
                await asyncio.sleep(0.005)  # Avoid spinning while there is no leader.
            else:
                self.history.end(operation, result)

    def _has(self, count: int) -> bool:
        return len(self.history) >= count

    async def run(self, members: Members) -> list[Operation]:
        """Run the clients through several leader changes, alternating transfer and isolation."""
        async with asyncio.timeout(30), asyncio.TaskGroup() as tasks:
            for number in range(CLIENTS):
                tasks.create_task(self.client(number))
            for change in range(CHANGES):
                group = next(each for each in self._groups if each.is_leader)
                leader = members[self._groups.index(group)]
                other = self._groups[(self._groups.index(group) + 1) % 3]
                changed, began = other.when().leader_changed(), self.history.mark()
                if change % 2:
                    members.world.hub.isolate(leader.peer)
                    await changed
                    members.world.hub.heal()
                else:
                    await group.transfer_leadership()
                    await changed
                self.changes.append((began, self.history.mark()))
                await asyncio.gather(*(each.when().online() for each in self._groups))
                await until(partial(self._has, len(self.history) + 60))
            self.stop.set()
        return self.history.operations()


async def recorded(members: Members, seed: int) -> tuple[list[Operation], list[tuple[int, int]]]:
    await members.form(3, DISKLESS, machine=lambda: Map(str, int))
    recorder = Recorder(members.groups, seed)
    operations = await recorder.run(members)
    await members.stop()
    members.clear()  # The next history needs a new group.
    return operations, recorder.changes


@pytest.mark.slow_variants
@pytest.mark.parametrize("seed", range(2))
async def test_history_with_leader_changes_is_linearizable(members: Members, seed: int) -> None:
    operations, changes = await recorded(members, seed)
    print(f"{len(operations)} operations, {sum(e.ended is None for e in operations)} unknown")
    assert_not_vacuous(operations, changes, is_read=is_read, is_exchange=is_exchange)
    assert_linearizable_and_stale_read_caught(operations)


@pytest.mark.slow
async def test_planted_bug_with_local_strong_reads_is_detected(members: Members) -> None:
    """With the bug, a strong query is served like a weak one."""
    query: Callable[..., Any] = getattr(Group, "query")  # noqa: B009 - its type has parameters

    def weak(self: AnyGroup, asked: Any, _consistency: Any = None) -> Any:
        return query(self, asked, Consistency.WEAK)

    for seed in range(5):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Group, "query", weak)
            operations, _ = await recorded(members, seed + 10)
        if check_linearizable(operations, MapModel()):
            return
    raise AssertionError("no stale read was detected in five histories")
