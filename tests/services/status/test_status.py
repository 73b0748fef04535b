"""`Group.inspect`: members' progress, problems, counters and the timeline."""

from __future__ import annotations

import asyncio
import logging

import msgspec
import pytest

from mosaik import __version__
from mosaik.cli.cluster.status import _find_obstacle
from mosaik.errors import GroupTerminated, Offline, OutcomeUnknown, StorageFull, StorageUnavailable
from mosaik.machines import Counter
from mosaik.primitives.ids import Digest
from mosaik.replica import state
from mosaik.replica.bonds import statuses
from mosaik.replica.telemetry.activity import MAX_EVENTS, Activity
from tests.groups.counters import close_all, join
from tests.services.status.reports import SECRET, Broken, codes, report_with, three
from tests.support.fakes import KEY, FakeStore, World, fast
from tests.support.probes import mesh_of, replica_of

ONE = Counter.Increment(1)


async def test_follower_reports_progress_address_and_version_of_every_member(world: World) -> None:
    replicas = await three(world)
    follower = replicas[1][2]
    index = int(await follower.execute(ONE))
    # The leader may count the last acknowledgement only with its next heartbeat.
    await report_with(
        follower,
        lambda each: [(m.applied, m.match_index) for m in each.members] == [(index, index)] * 3,
    )
    report = await follower.inspect()
    assert (report.has_quorum, report.problems) == (True, ())
    assert {m.peer: (m.addresses, m.version, m.match_index, m.lag) for m in report.members} == {
        node.peer.hex(): (node.transport.addresses, __version__, index, 0)
        for node, _, _ in replicas
    }
    await close_all([group for _, _, group in replicas])


async def test_problems_escalate_as_voters_crash(world: World) -> None:
    (_, _, leader), (first, _, _), (second, _, _) = replicas = await three(world)
    first.crash()
    report = await report_with(leader, codes)
    assert (report.has_quorum, codes(report)) == (True, ["quorum_at_risk", "member_unreachable"])
    assert report.problems[1].peer == first.peer.hex()
    assert first.transport.addresses[0] in report.problems[1].message
    second.crash()
    uncommitted = leader.execute(ONE)
    report = await report_with(leader, lambda each: not each.has_quorum)
    assert codes(report) == ["no_quorum", "member_unreachable", "member_unreachable"]
    assert "1 of 3 voters available, 2 needed" in report.problems[0].message
    assert "member remove" not in report.problems[1].remedy
    with pytest.raises(OutcomeUnknown):
        await uncommitted
    with pytest.raises(Offline):
        await leader.execute_many([ONE, ONE], timeout=0.5)
    counters = (await leader.inspect()).activity.counters
    assert (counters.proposals_unknown, counters.proposals_rejected) == (1, 2)
    await close_all([group for _, _, group in replicas])


async def test_member_with_hung_store_reports_and_is_seen_lagging(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    (_, _, leader), (node, store, hung), (_, _, other) = await three(world)
    await report_with(
        leader, lambda each: all(m.match_index == each.last_index for m in each.members)
    )
    store.gate.clear()
    try:
        await leader.execute_many([ONE] * 7)
        assert (await hung.inspect()).log is not None
        report = await report_with(other, lambda each: any(m.lag == 7 for m in each.members))
        assert [m.peer for m in report.members if m.lag == 7] == [node.peer.hex()]
        monkeypatch.setattr(state, "LAG_SECONDS", -1)
        report = await report_with(other, lambda each: codes(each) == ["member_lagging"])
        assert report.problems[0].peer == node.peer.hex()
    finally:
        store.gate.set()
    await report_with(other, lambda each: not each.problems)
    await close_all([leader, hung, other])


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


async def test_outdated_code_shows_on_the_leader_and_holds_up_no_deploy(world: World) -> None:
    (_, _, leader), (node, _, outdated), (_, _, other) = await three(world)
    replica_of(outdated).state.has_outdated_code = True
    report = await report_with(leader, lambda each: codes(each) == ["code_changed"])
    assert node.peer.short in report.problems[0].message
    assert _find_obstacle(report, voters=3, target=0) is None
    await close_all([leader, outdated, other])


@pytest.mark.slow
async def test_full_disk_of_one_member_shows_on_the_others(world: World) -> None:
    (_, _, leader), (_, store, full), (_, _, other) = await three(world)
    store.fail = lambda _: StorageFull(SECRET)
    await leader.execute(ONE)
    own = await report_with(full, lambda each: codes(each) == ["disk_full", "quorum_at_risk"])
    assert SECRET.encode() not in msgspec.json.encode(own)
    report = await report_with(
        other, lambda each: codes(each) == ["quorum_at_risk", "member_unhealthy"]
    )
    assert "disk full" in report.problems[1].message
    store.fail = lambda _: None
    await report_with(full, lambda each: not each.problems)
    await close_all([leader, full, other])


@pytest.mark.slow
async def test_majority_with_full_disks_is_no_quorum_on_every_member(world: World) -> None:
    replicas = await three(world)
    groups = [group for _, _, group in replicas]
    for _, store, _ in replicas[1:]:
        store.fail = lambda _: StorageFull("no space")
    blocked = groups[0].execute(ONE)
    for group in groups:
        report = await report_with(
            group,
            lambda each: sum(c in ("disk_full", "member_unhealthy") for c in codes(each)) == 2,
        )
        assert not report.has_quorum
        assert "no_quorum" in codes(report)
    for _, store, _ in replicas[1:]:
        store.fail = lambda _: None
    await asyncio.gather(blocked, return_exceptions=True)
    await report_with(groups[0], lambda each: each.has_quorum and not each.problems)
    await close_all(groups)


async def test_silent_member_delays_one_call_and_becomes_unreachable(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    (_, _, leader), (node, _, silent), (_, _, other) = await three(world)
    mesh_of(silent).statuses.describe = None
    monkeypatch.setattr(statuses, "REPLY_TIMEOUT", 0.05)
    await leader.inspect()
    exchange = mesh_of(leader).statuses._exchanges[node.peer]
    await report_with(leader, lambda _: exchange.answered not in mesh_of(leader).statuses.ask())
    exchange.asked_at -= 60
    assert node.peer.hex() in [each.peer for each in (await leader.inspect()).problems]
    await close_all([leader, silent, other])


async def test_node_waiting_for_bootstrap_says_how_many_nodes_have_met(world: World) -> None:
    async with join(await world.node(), config=fast(bootstrap_expect=3)) as group:
        report = await report_with(group, lambda each: each.log)
        assert (report.has_quorum, codes(report)) == (False, ["not_bootstrapped"])
        assert "1 of the 3 expected nodes" in report.problems[0].message


async def test_report_of_failed_store_keeps_members_and_omits_error_text(world: World) -> None:
    store = FakeStore()
    async with join(await world.node(), store) as group:
        await group.when().online()
        store.refuse_open = StorageUnavailable(SECRET)
        store.fail = lambda _: store.refuse_open
        failing = group.execute(ONE)
        report = await report_with(group, lambda each: each.activity.counters.store_failures)
        assert (report.log, len(report.members), codes(report)) == (None, 1, ["store_unavailable"])
        assert SECRET.encode() not in msgspec.json.encode(report)
        store.refuse_open = None
        await asyncio.gather(failing, return_exceptions=True)
        await report_with(group, lambda each: not each.problems)


async def test_report_of_ended_group_names_the_error_but_no_application_data(world: World) -> None:
    node = await world.node()
    builder = node.groups.with_key(KEY).with_state_machine(Broken()).with_log_storage(FakeStore())
    async with builder.with_consensus_config(fast()).join() as group:
        await group.when().online()
        with pytest.raises(GroupTerminated, match=SECRET):
            await group.execute(ONE)
        report = await report_with(group, lambda each: each.events[-1].kind == "ended")
    assert (report.ended, codes(report)) == (True, ["ended"])
    assert "ApplyError" in report.problems[0].message
    assert SECRET.encode() not in msgspec.json.encode(report)


async def test_counters_count_commands_and_histograms_count_batches(world: World) -> None:
    async with join(await world.node()) as group:
        await group.when().online()
        before = (await group.inspect()).activity
        await group.execute_many([ONE] * 50)
        after = (await group.inspect()).activity
    assert (after.counters.proposals_applied, after.counters.elections) == (50, 1)
    assert after.counters.entries_applied - before.counters.entries_applied == 50
    for name in ("commit_latency", "sync_latency", "apply_latency"):
        assert sum(getattr(after, name).counts) - sum(getattr(before, name).counts) == 1, name


async def test_each_step_is_logged_once_with_fields(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "mosaik.groups")
    node, store = await world.node(), FakeStore()
    async with join(node, store) as group:
        await group.when().online()
        await group.execute(ONE)
    async with join(node, store) as group:
        await group.when().online()
    records = [vars(record) for record in caplog.records if hasattr(record, "event")]
    assert [each["event"] for each in records] == [
        *("started", "configuration", "leader_elected", "bootstrapped", "joined", "closed"),
        *("started", "leader_elected", "closed"),
    ]
    elected = records[-2]
    assert (elected["group"], elected["leader"]) == (group.id.short, node.peer.short)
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
