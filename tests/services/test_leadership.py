"""The spreading of many groups' leaders over the nodes. `upgrades/test_mixed_members.py` tests the fit."""

import asyncio
import collections
from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio
from msgspec.structs import replace

from mosaik.groups import Reluctant
from mosaik.machines import Counter
from mosaik.primitives.ids import Digest
from mosaik.services import leadership
from mosaik.services.leadership import LeaderMover, preferred_leader
from tests.groups.counters import CounterGroup
from tests.replica.bonds.many_groups import join_many
from tests.support.fakes import fast
from tests.support.members import Members
from tests.support.probes import mesh_of, peer_of, port_of, replica_of, view_of
from tests.waiting import until

Pair = tuple[CounterGroup, CounterGroup]

#: Nothing times out here, so that only a transfer changes a leader.
CONFIG = fast(
    bootstrap_expect=3,
    heartbeat_interval=0.25,
    election_timeout=20.0,
    forward_timeout=20.0,
    query_timeout=20.0,
    max_missed_heartbeats=10_000,
)


@pytest.fixture(autouse=True)
def short_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("_ROUND_INTERVAL", "_IDLE_INTERVAL", "_TRANSFER_PAUSE", "_MIN_DELAY"):
        monkeypatch.setattr(leadership, name, 0.02)


async def close(groups: list[CounterGroup]) -> None:
    """Close groups without handing over their leadership, which could take an election timeout."""
    for each in groups:
        replica_of(each).request_stop()
    await asyncio.gather(*(each.close() for each in groups))


def no_target(running: object) -> None:
    """Stand in for `leadership._target`, so that no leader moves."""


def term_of(group: CounterGroup) -> int:
    view = view_of(group)
    return view.term if view else 0


def preferred(replicas: list[CounterGroup]) -> CounterGroup:
    by_peer = {bytes(peer_of(each)): each for each in replicas}
    return by_peer[
        preferred_leader(
            replica_of(replicas[0]).config.group_id, dict.fromkeys(by_peer, (False, 1))
        )
    ]


def is_formed(group: CounterGroup) -> bool:
    core = port_of(group).core
    return core is not None and len(core.reluctances()) == 3 and group.leader is not None


@pytest_asyncio.fixture
async def misplaced(members: Members) -> AsyncIterator[Pair]:
    """The unpinned leader of a new group, and its preferred leader, which is another node."""
    replicas = await join_many(members, [await members.world.node() for _ in range(3)], 1, CONFIG)
    await until(lambda: all(map(is_formed, replicas)) and any(r.is_leader for r in replicas), 60)
    target = preferred(replicas)
    if target.is_leader:
        await asyncio.gather(*(replica_of(each).caught_up() for each in replicas))
        port_of(target).resign()
    await until(lambda: any(each.is_leader for each in replicas if each is not target), 60)
    leader = next(each for each in replicas if each.is_leader)
    await leader.execute(Counter.Increment(1))
    await replica_of(target).caught_up()
    yield leader, target
    await close(replicas)


async def run_rounds(mover: LeaderMover, group: CounterGroup) -> None:
    """Run two rounds for one group, far enough apart for its first move."""
    now = asyncio.get_running_loop().time()
    for at in (now, now + 1):
        if mover._is_due(replica_of(group), at):
            await mover._move(replica_of(group))


def test_preferred_leaders_of_thousand_groups_are_even_and_stable() -> None:
    groups = [Digest(f"group {number}") for number in range(1000)]
    peers = {bytes(Digest(f"peer {number}")): (False, 1) for number in range(5)}
    before = [preferred_leader(group, peers) for group in groups]
    assert max(collections.Counter(before).values()) <= 1.3 * 200
    peers[before[0]] = False, 3
    after = [preferred_leader(group, peers) for group in groups]
    assert [old != new for old, new in zip(before, after, strict=True)] == [
        old == before[0] for old in before
    ]


@pytest.mark.slow
async def test_leaders_spread_under_load_and_no_command_fails(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = [await members.world.node() for _ in range(3)]
    with monkeypatch.context() as patch:
        patch.setattr(leadership, "_target", no_target)
        handles = await join_many(members, nodes, 48, CONFIG)
        await until(lambda: all(map(is_formed, handles)), 200)
    groups = [handles[start : start + 3] for start in range(0, len(handles), 3)]

    async def write_until_moved(replicas: list[CounterGroup]) -> None:
        count, target = 0, preferred(replicas)
        while not target.is_leader:
            await asyncio.gather(*(each.execute(Counter.Increment(1)) for each in replicas))
            count += 3
        await replica_of(target).caught_up()
        assert await target.query(Counter.Value()) == count

    assert not all(preferred(replicas).is_leader for replicas in groups)
    async with asyncio.timeout(200):
        await asyncio.gather(*map(write_until_moved, groups))
    await close(handles)


@pytest.mark.slow
async def test_reluctant_node_gives_up_all_its_groups(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leadership, "MIN_GROUPS", 2)
    nodes = [await members.world.node() for _ in range(3)]
    willing = await join_many(members, nodes[:1], 2, CONFIG)
    reluctant = await join_many(members, nodes[1:], 2, CONFIG.with_leadership(Reluctant()))
    await until(lambda: all(map(is_formed, willing + reluctant)), 60)
    await until(lambda: all(each.is_leader for each in willing), 60)

    async def resign_and_return(group: CounterGroup) -> None:
        term = term_of(group)
        port_of(group).resign()
        await until(lambda: group.is_leader and term_of(group) >= term + 2, 60)

    await asyncio.gather(*(replica_of(each).caught_up() for each in reluctant))
    await asyncio.gather(*map(resign_and_return, willing))
    await close(willing + reluctant)


async def test_node_with_few_groups_moves_no_leader(members: Members) -> None:
    node = await members.world.node()
    groups = await join_many(members, [node], leadership.MIN_GROUPS - 1, CONFIG)
    assert node.groups._mover._task is None
    groups += await join_many(members, [node], 1, CONFIG, first=len(groups))
    assert node.groups._mover._task is not None
    await close(groups)


async def test_chosen_leader_stays_until_a_bond_changes(misplaced: Pair) -> None:
    leader, target = misplaced
    mover = LeaderMover(list)

    async def move() -> None:
        async with asyncio.timeout(60):
            while not target.is_leader:
                await run_rounds(mover, leader)
                await asyncio.sleep(0.01)

    await move()
    await replica_of(leader).caught_up()
    await target.transfer_leadership(peer_of(leader))
    await leader.execute(Counter.Increment(1))
    await replica_of(target).caught_up()
    await run_rounds(mover, leader)
    assert leader.is_leader
    # Without its bond to the preferred leader, the group could move to the third node.
    await next(bond for bond in leader.bonds() if bond.remote != peer_of(target)).close()
    await move()


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    "change",
    [{"draining": True}, {"problems": ("disk_full",)}, {"notices": ("task_hung",)}, {"applied": 0}],
    ids=str,
)
async def test_leader_does_not_move_to_unfit_node(misplaced: Pair, change: dict[str, Any]) -> None:
    leader, target = misplaced
    statuses = mesh_of(target).statuses
    describe = statuses.describe
    assert describe is not None
    statuses.describe = lambda: replace(describe(), **change)
    await run_rounds(LeaderMover(list), leader)
    assert leader.is_leader


@pytest.mark.slow
async def test_leader_moves_to_node_that_is_near_a_limit(misplaced: Pair) -> None:
    """Each node of a thousand groups is near the limit for groups, and their leaders must still spread."""
    leader, target = misplaced
    statuses = mesh_of(target).statuses
    describe = statuses.describe
    assert describe is not None
    statuses.describe = lambda: replace(describe(), notices=("limit_nearly_reached",))
    await run_rounds(LeaderMover(list), leader)
    await until(lambda: target.is_leader)


@pytest.mark.slow
async def test_delay_restarts_with_new_bond_and_doubles_with_each_move(misplaced: Pair) -> None:
    leader, target = misplaced
    mover, running = LeaderMover(list), replica_of(leader)
    now, delay = asyncio.get_running_loop().time(), leadership._MIN_DELAY
    assert not mover._is_due(running, now)
    assert mover._is_due(running, now + delay)
    old = leader.bonds().get(peer_of(target))
    assert old is not None
    await old.close()
    await until(lambda: leadership._target(running) not in (None, old) and is_formed(leader), 60)
    assert not mover._is_due(running, now + 2 * delay)
    assert mover._is_due(running, now + 4 * delay)
    async with asyncio.timeout(60):
        while leader.is_leader:
            await mover._move(running)
    assert mover._plans[running].backoff.pause >= 2 * delay
