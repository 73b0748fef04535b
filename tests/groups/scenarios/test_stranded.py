"""A member returns after its group was deleted and created again without it."""

import asyncio

import pytest

from mosaik import Consistency
from mosaik.cli.cluster.status import _find_obstacle
from mosaik.cli.output import format_members
from mosaik.consensus.membership import stranded
from mosaik.errors import DialError, OutcomeUnknown, QueryOffline
from mosaik.machines import Counter
from tests.planting import detection_test, replaces
from tests.services.status.reports import codes, report_with
from tests.support.fakes import fast
from tests.support.members import DISKLESS, Member, Members, Settings
from tests.support.probes import replica_of
from tests.waiting import until

ON_NETWORK = Settings(network={}, memory_links=True)


async def strand_one(members: Members, *, founders: int, is_written: bool = True) -> Member:
    """Return a third voter that was down while so many of the others created the group again."""
    first, second, absent = await members.form(
        3, consensus={"election_timeout": 1.0, "query_timeout": 1.0}
    )
    await absent.group.execute(Counter.Increment(100))
    await absent.stop()
    await first.group.remove(absent.peer)
    await second.group.leave()
    await first.group.leave(end_cluster=True)
    members.voters = founders
    await asyncio.gather(*(each.start() for each in (first, second)[:founders]))
    if is_written:
        await first.group.execute(Counter.Increment(1))
    await absent.open()
    absent.join()
    await report_with(absent.group, lambda each: "stranded" in codes(each))
    return absent


async def weak_value(member: Member) -> int:
    value: int = await member.group.query(Counter.Value(), Consistency.WEAK)
    return value


@pytest.mark.slow
@pytest.mark.parametrize("is_written", [False, True])
async def test_stranded_member_is_reported_on_both_sides_and_leaves(
    members: Members, caplog: pytest.LogCaptureFixture, is_written: bool
) -> None:
    absent = await strand_one(members, founders=2, is_written=is_written)
    report = await report_with(absent.group, lambda each: "no_quorum" in codes(each))
    await report_with(
        absent.group, lambda each: "`mosaik recover`. To discard" in each.problems[0].remedy
    )
    assert "no_leader" not in codes(report)
    assert "created again without this node" in caplog.text
    for member in (each for each in members if each is not absent):
        report = await report_with(member.group, codes)
        assert [(it.code, it.peer) for it in report.problems] == [
            ("stranded_peer", absent.peer.hex())
        ]
        assert _find_obstacle(report, 2, 0) is None
    await absent.group.leave(end_cluster=True)
    await absent.start()
    assert await absent.group.query(Counter.Value()) == int(is_written)
    for member in members:
        await report_with(member.group, lambda each: not {*codes(each)} - {"ephemeral_store"})


@pytest.mark.slow
async def test_stranded_member_withholds_its_state_until_the_other_cluster_is_gone(
    members: Members,
) -> None:
    absent = await strand_one(members, founders=2)
    first, second = (each for each in members if each is not absent)
    with pytest.raises(QueryOffline, match="now runs as another cluster"):
        await weak_value(absent)
    await first.stop()  # The other cluster loses its leader, but it is still there.
    await report_with(absent.group, lambda each: "stranded" not in codes(each))
    with pytest.raises(QueryOffline, match="now runs as another cluster"):
        await weak_value(absent)
    await second.stop()
    await until(lambda: replica_of(absent.group).state.loaded.value)
    assert await weak_value(absent) == 100


@pytest.mark.slow
async def test_new_client_passes_over_a_stranded_member(members: Members) -> None:
    members.defaults.update(ON_NETWORK)
    absent = await strand_one(members, founders=2)
    others = [each.addresses[0] for each in members if each is not absent]
    async with absent.client(Counter(), bootstrap=[*absent.addresses, *others]) as client:
        assert await client.query(Counter.Value(), Consistency.WEAK) == 1
        assert (await client.execute(Counter.Increment(1))).result == 2
    with pytest.raises(DialError, match="now runs as another cluster"):
        async with absent.client(Counter(), timeout=1):
            pass


@pytest.mark.slow
async def test_status_of_a_stranded_member_does_not_call_the_foreign_voters_up(
    members: Members,
) -> None:
    absent = await strand_one(members, founders=2)
    await report_with(absent.group, lambda each: all(it.bonded for it in each.members))
    report = await report_with(absent.group, lambda each: "1 of 3" in str(each.problems))
    lines = format_members(report)[1:]
    assert [" up " in each for each in lines] == [it.peer == report.peer for it in report.members]
    assert sum("other cluster" in each for each in lines) == 2


@pytest.mark.slow
async def test_stranded_member_keeps_what_may_be_the_only_copy_without_end_cluster(
    members: Members,
) -> None:
    absent = await strand_one(members, founders=2)
    await report_with(absent.group, lambda each: "end_cluster=True" in each.problems[0].remedy)
    with pytest.raises(OutcomeUnknown, match="end_cluster=True"):
        await absent.group.leave()
    await absent.group.leave(end_cluster=True)
    await absent.start()
    assert await absent.group.query(Counter.Value()) == 1


async def test_voter_without_a_quorum_keeps_its_log_unless_another_cluster_runs(
    members: Members,
) -> None:
    alone, *others = await members.form(3, DISKLESS)
    for each in others:
        each.node.crash()
    await alone.group.when().offline()
    with pytest.raises(OutcomeUnknown):
        await alone.group.leave(end_cluster=True)
    assert "stranded" not in codes(await alone.group.inspect())


@pytest.mark.slow
async def test_voter_whose_cluster_only_holds_an_election_is_removed_as_usual(
    members: Members,
) -> None:
    other = await members.start(DISKLESS)
    await other.group.execute(Counter.Increment(1))
    voters = [await members.add(DISKLESS, consensus=fast(bootstrap_expect=5)) for _ in range(5)]
    members.world.hub.isolate(other.peer)
    await asyncio.gather(*(each.start() for each in voters))
    await voters[0].group.execute(Counter.Increment(1))
    members.world.hub.heal()
    leader, leaver, stayer, *_ = sorted(voters, key=lambda each: not each.group.is_leader)
    await report_with(leaver.group, lambda each: "split_cluster" in codes(each))
    leader.node.crash()
    await leaver.group.when().offline()
    await leaver.group.leave(end_cluster=True)
    await stayer.group.execute(Counter.Increment(1))
    assert leaver.peer.hex() not in [each.peer for each in (await stayer.group.inspect()).members]


test_planted_bug_is_detected = detection_test(
    {
        "a stranded member leaves unasked": (
            test_stranded_member_keeps_what_may_be_the_only_copy_without_end_cluster,
            replaces(stranded.may_leave, lambda core, **_: bool(stranded.stranded_by(core))),
        ),
        "a voter without a quorum leaves": (
            test_voter_without_a_quorum_keeps_its_log_unless_another_cluster_runs,
            replaces(stranded.may_leave, lambda _, *, end_cluster: end_cluster),
        ),
    }
)
