"""A member whose state is behind its log says so, and does not lead. All sleeps are in virtual time."""

import asyncio
from contextlib import ExitStack
from typing import Any
from unittest.mock import patch

import pytest

from mosaik import GroupKey
from mosaik.errors import MosaikError, OutcomeUnknown, QueryOffline
from mosaik.groups import Reluctant
from mosaik.machines import Counter, Machine, command
from mosaik.replica.apply import lag
from mosaik.replica.apply.lag import ApplyLag
from mosaik.replica.log.io import LogIO
from mosaik.services.status.problems import node
from tests.groups.lagging import hold_applying, restoring
from tests.support.members import SERVING, STABLE, Member, Members
from tests.support.probes import applier_of, driver_of, machine_host_of, mesh_of, port_of
from tests.waiting import until

ONE = Counter.Increment(1)
#: Long enough for a lag to pass the limit of these tests, and for a handover.
LONG = 2.0


class Tally(Machine, name="tests.Tally"):
    total: int = 0

    @command
    def add(self) -> None:
        self.total += 1


both_kinds = pytest.mark.parametrize(
    ("machine", "call"), [(Counter, ONE), (Tally, Tally.add())], ids=["StateMachine", "Machine"]
)


@pytest.fixture(autouse=True)
def short_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in lag, node:
        monkeypatch.setattr(module, "LAG_SECONDS", 1)


async def codes(member: Member) -> list[str]:
    return [each.code for each in (await member.group.inspect()).problems]


def first_choice_first(*followers: Member) -> list[Member]:
    """Order followers as a transfer prefers them if nothing else tells them apart."""
    view = port_of(followers[0].group).view
    assert view is not None
    peers = [each.replica.peer for each in view.configuration.members]
    return sorted(followers, key=lambda each: peers.index(each.peer))


@pytest.mark.slow
@both_kinds
async def test_closing_leader_avoids_a_restoring_voter(
    members: Members, machine: Any, call: Any
) -> None:
    leader, *followers = await members.form(3, machine=machine)
    slow, healthy = first_choice_first(*followers)
    await slow.group.execute(call)
    term = leader.group.term
    async with restoring(slow):
        await leader.stop()
        await healthy.group.execute(call)
        assert (healthy.group.is_leader, healthy.group.term) == (True, term + 1)


@pytest.mark.slow
@pytest.mark.parametrize("storage", ["sqlite", "memory"])
async def test_closing_leader_avoids_a_lagging_voter(members: Members, storage: str) -> None:
    leader, *followers = await members.form(3, storage=storage)
    slow, healthy = first_choice_first(*followers)
    term = leader.group.term
    with hold_applying(slow):
        await leader.group.execute(ONE)
        await asyncio.sleep(LONG)
        await leader.stop()
        assert (healthy.group.is_leader, healthy.group.term) == (True, term + 1)


@pytest.mark.slow
async def test_new_leader_knows_of_a_lag_that_began_before_its_term(members: Members) -> None:
    slow, healthy, last = first_choice_first(*await members.form(3, STABLE))
    if not healthy.group.is_leader:
        await (await members.leader_first())[0].group.transfer_leadership(healthy.peer)
    with hold_applying(slow):
        await healthy.group.execute(ONE)
        await asyncio.sleep(LONG)
        await healthy.group.transfer_leadership(last.peer)
        await asyncio.sleep(0.5)
        term = last.group.term
        await last.group.transfer_leadership()
        assert (healthy.group.is_leader, healthy.group.term) == (True, term + 1)


@pytest.mark.slow
@both_kinds
async def test_restoring_leader_hands_over(members: Members, machine: Any, call: Any) -> None:
    leader, slow, _ = await members.form(3, machine=machine)
    await slow.group.execute(call)
    term = leader.group.term
    async with restoring(slow):
        await leader.group.transfer_leadership(slow.peer)
        await asyncio.sleep(0.8)
        assert (slow.group.is_leader, slow.group.term) == (False, term + 2)
        await leader.group.execute(call)


@pytest.mark.slow_variants
@both_kinds
async def test_lagging_leader_hands_over_to_the_voter_that_keeps_up(
    members: Members, machine: Any, call: Any
) -> None:
    leader, slow, healthy = await members.form(3, STABLE, machine=machine)
    await healthy.group.execute(call)
    term = leader.group.term
    with hold_applying(leader, slow):
        await healthy.group.execute(call)
        await asyncio.sleep(LONG)
        assert (healthy.group.is_leader, healthy.group.term) == (True, term + 1)
    core = port_of(healthy.group).core
    assert core is not None
    assert not core.is_pinned


@pytest.mark.slow
async def test_closing_leader_hands_over_although_all_voters_lag(members: Members) -> None:
    leader, *followers = await members.form(3, STABLE)
    with hold_applying(*followers):
        await leader.group.execute(ONE)
        await asyncio.sleep(LONG)
        await leader.stop()
        cores = [port_of(each.group).core for each in followers]
        assert any(core and core.leads_by_transfer for core in cores)


@pytest.mark.slow
async def test_leader_with_hung_disk_hands_over_once_although_all_voters_lag(
    members: Members,
) -> None:
    leader, *followers = await members.form(3, STABLE)
    term = leader.group.term
    with hold_applying(*followers), ExitStack() as stack:
        await leader.group.execute(ONE)
        await asyncio.sleep(LONG)
        leader.storage.gate.clear()
        stack.callback(leader.storage.gate.set)
        await leader.group.feed(ONE)
        await until(lambda: any(each.group.is_leader for each in followers))
        await asyncio.sleep(LONG)
        assert followers[0].group.term == term + 1


async def assert_lagging_leader_stays(leader: Member) -> None:
    term = leader.group.term
    with hold_applying(leader):
        await leader.group.feed(ONE)
        await asyncio.sleep(1.5 * LONG)
        assert (leader.group.is_leader, leader.group.term) == (True, term)
        assert machine_host_of(leader.group).lag.should_hand_over()


@pytest.mark.slow
async def test_lagging_leader_stays_if_the_others_are_reluctant(members: Members) -> None:
    willing = await members.add()
    for _ in range(2):
        await members.add(consensus={"leadership": Reluctant(3)})
    assert (await members.form(3))[0] is willing
    await assert_lagging_leader_stays(willing)


@pytest.mark.slow
async def test_lagging_leader_stays_if_the_others_report_no_progress(members: Members) -> None:
    leader, *followers = await members.form(3, STABLE)
    for each in followers:
        mesh_of(each.group).statuses.describe = None
    await assert_lagging_leader_stays(leader)


@pytest.mark.slow
async def test_lagging_leader_stays_if_the_others_have_slow_disks(members: Members) -> None:
    leader, _, _ = await members.form(3, STABLE)
    with patch.object(LogIO, "is_slow", True):
        await assert_lagging_leader_stays(leader)


@pytest.mark.slow
async def test_leader_stays_if_all_lag_alike(members: Members) -> None:
    leader, announcing, silent = await members.form(3, STABLE)
    # One follower does not know yet whether it is behind.
    with (
        hold_applying(announcing, silent),
        patch.object(machine_host_of(silent.group).lag, "is_behind", return_value=None),
    ):
        await assert_lagging_leader_stays(leader)


@pytest.mark.slow
async def test_leader_that_lags_only_while_it_leads_hands_over_once(members: Members) -> None:
    first, second = await members.form(2, STABLE)
    for leader, successor in (first, second), (second, first):
        with hold_applying(leader):
            await leader.group.feed(ONE)
            await asyncio.sleep(1.5 * LONG)
            assert successor.group.is_leader
        await asyncio.sleep(0.5)
    with hold_applying(first):
        await first.group.feed(ONE)
        await asyncio.sleep(1.5 * LONG)
        assert first.group.is_leader
        with patch.object(lag, "_RELAPSE_SECONDS", 0):
            await until(lambda: second.group.is_leader)


@pytest.mark.slow
async def test_member_that_lags_as_a_follower_too_hands_over_each_time(members: Members) -> None:
    slow, healthy = await members.form(2, STABLE)
    with hold_applying(slow):
        await slow.group.feed(ONE)
        await asyncio.sleep(1.5 * LONG)
        await healthy.group.transfer_leadership(slow.peer)
        await asyncio.sleep(LONG)
        assert healthy.group.is_leader


@pytest.mark.slow
async def test_lag_is_reported_on_both_sides_and_named_by_timeouts(members: Members) -> None:
    leader, slow, _ = await members.form(3, STABLE)
    with hold_applying(slow):
        await leader.group.execute(ONE)
        with pytest.raises(QueryOffline, match="s behind its log"):
            await slow.group.query(Counter.Value())
        with pytest.raises(OutcomeUnknown, match="s behind its log"):
            await slow.group.execute(ONE, timeout=1)
        assert (await codes(slow), await codes(leader)) == (
            ["state_behind"],
            ["member_state_behind"],
        )
        report = await slow.group.inspect()
        assert report.online
        assert report.apply_lag_seconds > 1
    await slow.group.query(Counter.Value())
    assert await codes(slow) == await codes(leader) == []
    assert (await slow.group.inspect()).apply_lag_seconds == 0


@pytest.mark.slow
async def test_timeout_of_a_client_names_the_lag_only_while_it_lasts(members: Members) -> None:
    member = await members.start(SERVING)
    async with member.client(Counter()) as client:
        await client.execute(ONE)
        with hold_applying(member), pytest.raises(OutcomeUnknown, match="behind its log"):
            await client.execute(ONE, timeout=2 * LONG)
        await asyncio.sleep(LONG)
        with hold_applying(member), pytest.raises(OutcomeUnknown, match="has not answered"):
            await client.execute(ONE, timeout=0.1)


@pytest.mark.slow
async def test_timeout_of_a_client_names_the_lag_of_a_member_that_awaits_a_new_leader(
    members: Members,
) -> None:
    leader, slow, _ = await members.form(3, STABLE, SERVING)
    async with slow.client(Counter()) as client:
        await client.execute(ONE)
        with hold_applying(*members):
            await leader.group.feed(ONE)
            await asyncio.sleep(LONG)
            await leader.group.transfer_leadership(slow.peer)
            with pytest.raises(MosaikError, match=r"reports that .* is behind its log"):
                await client.execute(ONE, timeout=2 * LONG)


@pytest.mark.slow
async def test_state_that_always_trails_a_little_causes_no_problem_or_handover(
    members: Members,
) -> None:
    leader, follower, _ = await members.form(3, STABLE)
    term, advance = leader.group.term, applier_of(leader.group).advance
    with hold_applying(leader):
        for _ in range(25):
            previous = applier_of(follower.group).applied
            await follower.group.execute(ONE)
            await asyncio.sleep(0.1)
            advance(previous)
            assert await codes(leader) == []
    assert leader.group.term == term


@pytest.mark.slow
async def test_member_that_replays_its_log_is_behind_before_the_limit(members: Members) -> None:
    leader, slow, _ = await members.form(3, STABLE)
    await leader.group.execute(ONE)
    await slow.stop()
    own = machine_host_of(slow.join()).lag
    with hold_applying(slow):
        await slow.group.when().leader_elected()
        await until(lambda: own.seconds() > 0.2)
        assert own.is_behind()
    await until(lambda: own.is_behind() is False)


@pytest.mark.slow
async def test_quiescent_group_learns_of_a_lag_and_is_quiescent_again(members: Members) -> None:
    leader, slow, _ = await members.form(3, STABLE)
    key = GroupKey.generate()
    for each in [*members]:  # A node with a single group never makes it quiescent.
        await members.join(host=each.host, key=key)
    bond, quiescence = (
        port_of(leader.group).bonds.get(slow.peer),
        driver_of(leader.group)._quiescence,
    )
    assert bond is not None
    # The limit outlasts the election timer, which still causes one turn after the last heartbeat.
    with hold_applying(slow), patch.object(lag, "LAG_SECONDS", LONG):
        await leader.group.execute(ONE)
        await asyncio.sleep(2 * LONG)
        assert (bond.peer_behind, quiescence.is_quiescent) == (True, True)
    await asyncio.sleep(LONG)
    assert (bond.peer_behind, quiescence.is_quiescent) == (False, True)
    with patch.object(ApplyLag, "poll") as poll:
        await asyncio.sleep(0.5)
    assert not poll.called
