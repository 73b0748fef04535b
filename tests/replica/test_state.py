"""`when().online()` waits for catch-up, and `when().voter()` for a committed promotion."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from mosaik.groups import Consistency, Observer
from mosaik.machines import Counter
from tests.groups.counters import CounterGroup, close_all, join, settle
from tests.support.fakes import FakeStore, World, fast
from tests.support.probes import applier_of, port_of
from tests.waiting import until

#: More than is applied in one turn of the event loop, or sent in one message.
COMMANDS = 6000
ONE = Counter.Increment(1)
TIMEOUTS: dict[str, Any] = {"election_timeout": 0.5, "forward_timeout": 10.0}


async def value_when_online(group: CounterGroup) -> int:
    await group.when().online()
    return await group.query(Counter.Value(), Consistency.WEAK)


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3])
async def test_online_after_a_restart_of_all_nodes_includes_the_replay(
    world: World, size: int
) -> None:
    """The new leader's commit index is zero in its first messages."""
    config = fast(bootstrap_expect=size, **TIMEOUTS)
    places = [(await world.node(), FakeStore()) for _ in range(size)]
    groups = [join(node, store, config) for node, store in places]
    await settle(groups)
    last, term = (await groups[0].execute_many([ONE] * COMMANDS)).end, groups[0].term
    await close_all(groups)
    groups = [join(node, store, config) for node, store in places]
    assert await asyncio.gather(*map(value_when_online, groups)) == [COMMANDS] * size
    for group in groups:
        assert last < group.applied == group.committed <= group.commit_index
        assert group.term > term
    await close_all(groups)


@pytest.mark.slow
@pytest.mark.parametrize("role", ["new member", "observer", "restarted observer"])
async def test_online_includes_the_backlog_and_resolves_under_steady_writes(
    world: World, role: str
) -> None:
    config = fast(**TIMEOUTS)
    leader = join(await world.node(), config=config)
    await leader.when().online()
    node, store = await world.node(), FakeStore()
    if "observer" in role:
        config = config.with_leadership(Observer())
    if "restarted" in role:
        async with join(node, store, config) as earlier:
            await earlier.when().online()
    await leader.execute_many([ONE] * COMMANDS)
    late = join(node, store, config)
    seen = asyncio.ensure_future(value_when_online(late))
    async with asyncio.timeout(20):
        while not seen.done():
            await leader.execute(Counter.Increment(0))
    assert seen.result() == COMMANDS
    assert role == "new member" or not late.when().voter().done()
    await close_all([late, leader])


async def test_inspect_reports_offline_until_the_log_is_applied(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    def stalled(target: int, began: float | None = None) -> None:
        """Apply nothing."""

    group = join(await world.node())
    with monkeypatch.context() as patch:
        patch.setattr(applier_of(group), "advance", stalled)
        await until(lambda: group.commit_index > 1)
        report = await group.inspect()
        assert (report.online, report.applied, report.commit_index) == (
            False,
            0,
            group.commit_index,
        )
    await group.when().online()
    assert (await group.inspect()).online
    await group.close()


@pytest.mark.slow
async def test_voter_resolves_once_the_promotion_is_committed(world: World) -> None:
    config = fast(**TIMEOUTS)
    groups = [join(await world.node(), config=config)]
    await groups[0].when().voter()
    groups += [join(await world.node(), config=config) for _ in range(2)]

    async def promoted(group: CounterGroup) -> None:
        await group.when().voter()
        assert port_of(group).core is not None
        core = port_of(group).core._core
        index = min(at for at, listed in core.summary.configs if core.me in listed.voters)
        assert index <= group.commit_index

    await asyncio.gather(*map(promoted, groups[1:]))
    await close_all(groups)
