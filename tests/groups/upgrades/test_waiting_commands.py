"""Many commands wait for the last member of a rollout, and only the first of each sender is repeated.

Rollouts run in the simulator, which repeats the timing of calls and restarts exactly.
"""

import asyncio
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager
from typing import Any

import pytest

from mosaik.errors import Offline, OutcomeUnknown
from tests.groups.upgrades.rollout import Rollout, rollout
from tests.machines.schema.calls.support import release
from tests.support.probes import requests_of

pytestmark = pytest.mark.slow

SOURCE = """
class Shop(Machine, name="shop"):
    seen: list[int] = []
    @command
    def add(self, number: int) -> None:
        self.note(number)
    @command
    def note(self, number: int) -> None:
        self.seen.append(number)
    @query
    def all(self) -> list[int]:
        return list(self.seen)
"""
OLD = release(SOURCE)
NEW = release(
    SOURCE,
    ("= []\n", "= []\n    added: int = 0\n"),
    ("self.note(number)\n", "self.note(number)\n        self.added += 1\n"),
)
Shop = NEW.Shop


@contextmanager
def without_last_member() -> Generator[Rollout]:
    with rollout(OLD) as group:
        group.deploy(NEW, *group.nodes[1:])
        group.nodes[0].crash()
        group.cluster.run_for(3)
        yield group


def run(group: Rollout, sender: str, work: Callable[[Any], Awaitable[Any]]) -> Any:
    if sender == "client":
        return group.client(NEW).run(work)
    cluster = group.cluster
    node = next(it for it in group.nodes[1:] if (it is cluster.leader) == (sender == "leader"))
    return cluster.run(node, work(cluster.group(node)))


@pytest.mark.parametrize("sender", ["leader", "follower", "client"])
def test_waiting_commands_do_not_flood_the_log_and_then_run_in_order(sender: str) -> None:
    async def work(target: Any) -> int:
        first = await target.execute(Shop.note(0))
        expiring = target.execute(Shop.add(-1), timeout=0.3)
        calls = [target.execute_many([Shop.add(it) for it in range(1, 20)], timeout=20)]
        for number in range(20, 40):
            calls.append(target.execute(Shop.add(number), timeout=20))
            await asyncio.sleep(0.01)
        with pytest.raises((Offline, OutcomeUnknown)):
            await expiring
        last = (await asyncio.gather(*calls))[-1]
        assert await target.query(Shop.all()) == list(range(40))
        return int(last - first)

    with without_last_member() as group:
        group.cluster.world.scheduler.after(2, group.nodes[0].start)
        assert run(group, sender, work) < 300  # Repeating all 40 takes thousands of entries.


def test_command_of_feed_does_not_overtake_a_held_one() -> None:
    async def work(target: Any) -> None:
        calls = [target.execute(Shop.add(1), timeout=0.3)]
        await asyncio.sleep(0.1)
        calls.append(target.execute(Shop.note(2)))
        await target.feed(Shop.note(3))
        await asyncio.gather(*calls, return_exceptions=True)
        assert await target.query(Shop.all()) == [2, 3]

    with without_last_member() as group:
        run(group, "follower", work)


def test_held_commands_count_against_the_limit_of_the_queue() -> None:
    async def work(target: Any) -> None:
        requests_of(target)._accounts.limit = 10_000
        calls = [target.execute(Shop.add(0), timeout=0.3)]
        await asyncio.sleep(0.1)
        calls.extend(target.execute(Shop.add(it), timeout=0.1) for it in range(20))
        with pytest.raises(Offline, match="earlier commands are waiting on this node"):
            calls[-1].result()
        await asyncio.gather(*calls, return_exceptions=True)

    with without_last_member() as group:
        run(group, "leader", work)
