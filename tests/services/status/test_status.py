"""`Group.inspect`: members' progress, problems, counters and the timeline."""

import asyncio
import logging

import msgspec
import pytest

from mosaik import __version__
from mosaik.cli.cluster.status import _find_obstacle
from mosaik.errors import GroupTerminated, Offline, OutcomeUnknown, StorageFull, StorageUnavailable
from mosaik.machines import Counter, Map
from mosaik.primitives.ids import Digest
from mosaik.protocol.reports.activity import MAX_EVENTS, Activity
from mosaik.replica import state
from mosaik.replica.bonds import statuses
from mosaik.replica.bonds.bond import Bond
from mosaik.replica.bonds.wire import BondMessage, bond_codec
from mosaik.services.status.problems.diagnosis import own_problems
from tests.services.status.reports import SECRET, Broken, codes, report_with
from tests.support.fakes import FakeStore, fast
from tests.support.members import DISKLESS, STABLE, Members
from tests.support.probes import mesh_of, replica_of

ONE = Counter.Increment(1)


async def test_follower_reports_progress_address_and_version_of_every_member(
    members: Members,
) -> None:
    _, follower, _ = await members.form(3, STABLE)
    index = int(await follower.group.execute(ONE))
    # The leader may count the last acknowledgement only with its next heartbeat.
    await report_with(
        follower.group,
        lambda each: [(m.applied, m.match_index) for m in each.members] == [(index, index)] * 3,
    )
    report = await follower.group.inspect()
    assert (report.has_quorum, report.problems) == (True, ())
    assert {m.peer: (m.addresses, m.version, m.match_index, m.lag) for m in report.members} == {
        each.peer.hex(): (each.addresses, __version__, index, 0) for each in members
    }


@pytest.mark.slow
async def test_problems_escalate_as_voters_crash(members: Members) -> None:
    leader, first, second = await members.form(3, STABLE)
    first.node.crash()
    report = await report_with(leader.group, codes)
    assert (report.has_quorum, codes(report)) == (True, ["quorum_at_risk", "member_unreachable"])
    assert report.problems[1].peer == first.peer.hex()
    assert first.addresses[0] in report.problems[1].message
    second.node.crash()
    uncommitted = leader.group.execute(ONE)
    report = await report_with(leader.group, lambda each: not each.has_quorum)
    assert codes(report) == ["no_quorum", "member_unreachable", "member_unreachable"]
    assert "1 of 3 voters available, 2 needed" in report.problems[0].message
    assert "member remove" not in report.problems[1].remedy
    with pytest.raises(OutcomeUnknown):
        await uncommitted
    with pytest.raises(Offline):
        await leader.group.execute_many([ONE, ONE], timeout=0.5)
    counters = (await leader.group.inspect()).activity.counters
    assert (counters.proposals_unknown, counters.proposals_rejected) == (1, 2)


async def test_member_with_hung_store_reports_and_is_seen_lagging(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, hung, other = await members.form(3, STABLE)
    await report_with(
        leader.group, lambda each: all(m.match_index == each.last_index for m in each.members)
    )
    hung.storage.gate.clear()
    try:
        await leader.group.execute_many([ONE] * 7)
        assert (await hung.group.inspect()).log is not None
        report = await report_with(other.group, lambda each: any(m.lag == 7 for m in each.members))
        assert [m.peer for m in report.members if m.lag == 7] == [hung.peer.hex()]
        monkeypatch.setattr(state, "LAG_SECONDS", -1)
        report = await report_with(other.group, lambda each: codes(each) == ["member_lagging"])
        assert report.problems[0].peer == hung.peer.hex()
    finally:
        hung.storage.gate.set()
    await report_with(other.group, lambda each: not each.problems)


def test_commit_history_returns_only_an_index_that_is_old_enough(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now, history = 0.0, state.CommitHistory()
    with monkeypatch.context() as patch:
        patch.setattr("time.monotonic", lambda: now)
        for tenth in range(200):
            now = 100 + tenth / 10
            history.add(tenth)
            assert history.old_index() <= max(0, tenth - 10 * state.LAG_SECONDS)
        assert history.old_index() == 139
        now += 60
        assert history.old_index() == 199


async def test_outdated_code_shows_on_the_leader_and_holds_up_no_deploy(members: Members) -> None:
    leader, outdated, _ = await members.form(3, STABLE)
    replica_of(outdated.group).state.has_outdated_code = True
    report = await report_with(leader.group, lambda each: codes(each) == ["code_changed"])
    assert outdated.peer.short in report.problems[0].message
    assert _find_obstacle(report, voters=3, target=0) is None


@pytest.mark.slow
async def test_full_disk_of_one_member_shows_on_the_others(members: Members) -> None:
    leader, full, other = await members.form(3, STABLE)
    store: FakeStore = full.storage
    store.fail = lambda _: StorageFull(SECRET)
    await leader.group.execute(ONE)
    own = await report_with(full.group, lambda each: codes(each) == ["disk_full", "quorum_at_risk"])
    assert SECRET.encode() not in msgspec.json.encode(own)
    report = await report_with(
        other.group, lambda each: codes(each) == ["quorum_at_risk", "member_unhealthy"]
    )
    assert "disk full" in report.problems[1].message
    store.fail = lambda _: None
    await report_with(full.group, lambda each: not each.problems)


@pytest.mark.slow
async def test_majority_with_full_disks_is_no_quorum_on_every_member(members: Members) -> None:
    leader, *followers = await members.form(3, STABLE)
    stores: list[FakeStore] = [each.storage for each in followers]
    for store in stores:
        store.fail = lambda _: StorageFull("no space")
    blocked = leader.group.execute(ONE)
    for member in (leader, *followers):
        report = await report_with(
            member.group,
            lambda each: sum(c in ("disk_full", "member_unhealthy") for c in codes(each)) == 2,
        )
        assert not report.has_quorum
        assert "no_quorum" in codes(report)
    for store in stores:
        store.fail = lambda _: None
    await asyncio.gather(blocked, return_exceptions=True)
    await report_with(leader.group, lambda each: each.has_quorum and not each.problems)


async def test_silent_member_delays_one_call_and_becomes_unreachable(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, silent, _ = await members.form(3, STABLE)
    mesh_of(silent.group).statuses.describe = None
    monkeypatch.setattr(statuses, "REPLY_TIMEOUT", 0.05)
    await leader.group.inspect()
    exchange = mesh_of(leader.group).statuses._exchanges[silent.peer]
    await report_with(
        leader.group, lambda _: exchange.answered not in mesh_of(leader.group).statuses.ask()
    )
    exchange.asked_at -= 60
    assert silent.peer.hex() in [each.peer for each in (await leader.group.inspect()).problems]


@pytest.mark.slow
async def test_member_that_catches_up_on_a_slow_link_is_reachable_until_it_freezes(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, slow, _ = await members.form(3, STABLE, machine=lambda: Map(int, bytes))
    await slow.stop()
    for key in range(12):
        await leader.group.execute(Map.Insert(key, bytes(100_000)))
    loop, send, free_at = asyncio.get_running_loop(), Bond.send, 0.0

    def send_slowly(bond: Bond, message: BondMessage) -> None:
        nonlocal free_at
        if bond is leader.group.bonds().get(slow.peer):
            free_at = max(free_at, loop.time()) + len(bond_codec.encode(message)) / 200_000
            loop.call_at(free_at, send, bond, message)
        else:
            send(bond, message)

    monkeypatch.setattr(Bond, "send", send_slowly)
    await slow.join().when().leader_elected()
    for _ in range(2):
        await asyncio.sleep(2)  # Virtual time.
        for report in await asyncio.gather(leader.group.inspect(), slow.group.inspect()):
            assert set(codes(report)) <= {"member_lagging", "catching_up"}
    assert mesh_of(leader.group).statuses.is_silent(slow.peer)
    assert mesh_of(slow.group).statuses.is_silent(leader.peer)
    monkeypatch.setattr(Bond, "last_heard", loop.time() - 60)
    assert "member_unreachable" in codes(await leader.group.inspect())


async def test_node_waiting_for_bootstrap_says_how_many_nodes_have_met(members: Members) -> None:
    group = (await members.join(DISKLESS, consensus=fast(bootstrap_expect=3))).group
    report = await report_with(group, lambda each: each.log)
    assert (report.has_quorum, codes(report)) == (False, ["not_bootstrapped"])
    assert "1 of 3 nodes are ready to vote" in report.problems[0].message


async def test_node_that_opens_its_store_blames_no_disk(members: Members) -> None:
    member = await members.add()
    (opening,) = own_problems(running := replica_of(member.join()), running.view)
    assert (opening.code, "disk" in opening.message + opening.remedy) == (
        "store_unavailable",
        False,
    )


async def test_report_of_failed_store_keeps_members_and_omits_error_text(members: Members) -> None:
    member = await members.start(DISKLESS)
    group = member.group
    store: FakeStore = member.storage
    store.refuse_open = StorageUnavailable(SECRET)
    store.fail = lambda _: store.refuse_open
    failing = group.execute(ONE)
    report = await report_with(group, lambda each: each.activity.counters.store_failures)
    assert (report.log, len(report.members), codes(report)) == (None, 1, ["store_unavailable"])
    assert SECRET.encode() not in msgspec.json.encode(report)
    store.refuse_open = None
    await asyncio.gather(failing, return_exceptions=True)
    await report_with(group, lambda each: not each.problems)


async def test_report_of_ended_group_names_the_error_but_no_application_data(
    members: Members,
) -> None:
    group = (await members.start(DISKLESS, machine=Broken)).group
    with pytest.raises(GroupTerminated, match=SECRET):
        await group.execute(ONE)
    report = await report_with(group, lambda each: each.events[-1].kind == "ended")
    assert (report.ended, codes(report)) == (True, ["ended"])
    assert "ApplyError" in report.problems[0].message
    assert SECRET.encode() not in msgspec.json.encode(report)


async def test_counters_count_commands_and_histograms_count_batches(members: Members) -> None:
    group = (await members.start(DISKLESS)).group
    before = (await group.inspect()).activity
    await group.execute_many([ONE] * 50)
    after = (await group.inspect()).activity
    assert (after.counters.proposals_applied, after.counters.elections) == (50, 1)
    assert after.counters.entries_applied - before.counters.entries_applied == 50
    for name in ("commit_latency", "sync_latency", "apply_latency"):
        assert sum(getattr(after, name).counts) - sum(getattr(before, name).counts) == 1, name


async def test_each_step_is_logged_once_with_fields(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "mosaik.groups")
    member = await members.start(DISKLESS)
    await member.group.execute(ONE)
    group = await member.restart()
    await member.stop()
    records = [vars(record) for record in caplog.records if hasattr(record, "event")]
    assert [each["event"] for each in records] == [
        *("started", "configuration", "leader_elected", "bootstrapped", "joined", "closed"),
        *("started", "leader_elected", "closed"),
    ]
    elected = records[-2]
    assert (elected["group"], elected["leader"]) == (group.id.short, member.peer.short)
    assert elected["term"] == group.term


def test_snapshots_do_not_push_an_election_out_of_the_timeline() -> None:
    activity = Activity(Digest("group"))
    activity.remember("leader_elected", "message")
    for _ in range(MAX_EVENTS):
        activity.remember("snapshot_taken", "message")
    assert [each.sequence for each in activity.events] == [1, MAX_EVENTS + 1]


def test_timeline_keeps_only_the_newest_events() -> None:
    activity = Activity(Digest("group"))
    for _ in range(MAX_EVENTS + 2):
        activity.remember("kind", "message")
    assert [each.sequence for each in activity.events] == list(range(3, MAX_EVENTS + 3))
