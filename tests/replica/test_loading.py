"""No query sees a state that is still being loaded, and a restarted member loads its own without a quorum."""

import asyncio
import shutil
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from mosaik import Consistency, Operator
from mosaik.cli import main
from mosaik.collections import Dict
from mosaik.consensus import View
from mosaik.errors import (
    ClusterLost,
    GroupMismatch,
    GroupTerminated,
    QueryOffline,
    SnapshotUnavailable,
    StorageFull,
    VersionNotInForce,
)
from mosaik.machines import Counter
from mosaik.primitives.encryption import EncryptionKey
from mosaik.primitives.hard_state import CommitHint, LogId, SnapshotMetadata, SnapshotRef
from mosaik.replica.loading import Loading
from mosaik.replica.log import repair_fetch
from mosaik.replica.log.open import OpenedLog, usable_hint
from mosaik.replica.requests.reads import ReadQueue
from mosaik.storage.framework.format import watermark
from mosaik.storage.framework.format.watermark import Watermark
from mosaik.storage.framework.store import EngineStore
from tests.groups.upgrades.member_calls import run
from tests.groups.upgrades.releases import method, release
from tests.groups.upgrades.support import V1, V2, Add, Cents, Total
from tests.replica.log.rollbacks import Server, cause_of_end, weak_value
from tests.replica.snapshots.sole_voter import ONE, VALUE, force_new_cluster
from tests.services.operations import post_office
from tests.services.operations.task_status import post
from tests.support.fakes import KEY, fast
from tests.support.members import Member, Members, Settings
from tests.support.probes import applier_of, counters_of, driver_of, replica_of, view_of
from tests.waiting import leave_time, until

ON_NETWORK: Final = Settings(network={}, memory_links=True)


async def count_to_100(members: Members, *presets: Settings) -> list[Member]:
    """Return three members, of which the first has acknowledged 100 increments."""
    formed = await members.form(3, *presets)
    await formed[0].group.execute_many([ONE] * 99)
    await formed[0].group.execute(ONE)
    return formed


async def rejoin(member: Member, *presets: Settings) -> None:
    await member.open(*presets)
    member.join()


@asynccontextmanager
async def replaying(member: Member) -> AsyncGenerator[None]:
    """Restart a member, and stall its replay halfway until the block ends."""
    await rejoin(member)
    replica = replica_of(member.group)

    def halfway(index: int) -> int:
        return min(index, 50)

    with patch.object(replica.snapshots.digests, "limit", halfway):
        await until(lambda: member.group.applied == 50)
        yield
    replica.port.wake()


async def assert_waits(member: Member) -> None:
    await until(lambda: view_of(member.group) or replica_of(member.group).has_ended)
    with pytest.raises(QueryOffline, match="has not loaded its state yet"):
        await weak_value(member)


def watermark_of(member: Member) -> Path:
    (path,) = member.directory.glob("*.watermark")
    return path


def stored_hint(member: Member) -> CommitHint:
    opened = Watermark.open(watermark_of(member))
    assert opened is not None
    with closing(opened):
        return opened.hint(member.group.id)


def put_hint(member: Member, hint: CommitHint) -> None:
    opened = Watermark.open(watermark_of(member))
    assert opened is not None
    with closing(opened):
        opened.set_hint(member.group.id, hint)
        opened.flush()


def copy_files(source: Path, target: Path) -> None:
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(source, target)


@pytest.mark.slow
@pytest.mark.parametrize("storage", ["sqlite", "memory"])
async def test_new_member_answers_weak_queries_only_once_it_has_caught_up(
    members: Members, storage: str
) -> None:
    members.voters = 3
    members.defaults["storage"] = storage
    first = await members.join()
    await assert_waits(first)
    others = [await members.join(), await members.join()]
    await first.group.execute(ONE)
    for each in others:
        members.world.hub.isolate(each.peer)
    await first.group.when().offline()
    answer = first.group.query(VALUE, Consistency.WEAK)
    assert answer.done()
    assert answer.result() == 1


@pytest.mark.slow
async def test_strong_query_right_after_the_join_waits_for_the_store(members: Members) -> None:
    member = await members.start()
    await member.group.execute(ONE)
    await member.stop()
    assert await member.join().query(VALUE) == 1


@pytest.mark.slow
@pytest.mark.parametrize("snapshot_at", [None, 50, 100])
async def test_restarted_member_answers_100_without_a_quorum(
    members: Members, snapshot_at: int | None
) -> None:
    member, *_ = await members.form(3)
    for value in range(1, 101):
        await member.group.execute(ONE)
        if value == snapshot_at:
            await member.group.snapshot()
    committed = member.group.commit_index
    await members.stop()
    await rejoin(member)
    assert await weak_value(member) == 100
    view = view_of(member.group)
    assert view is not None
    assert view.commit_index == (view.snapshot.last_included.index if view.snapshot else 0)
    assert not replica_of(member.group).state.online.value
    assert member.group.commit_index >= member.group.applied >= committed


@pytest.mark.slow
async def test_replay_in_several_slices_lets_queries_run_without_waiting_for_a_timer(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    member, *_ = await count_to_100(members)
    await members.stop()
    index = stored_hint(member).entry.index
    monkeypatch.setattr("mosaik.replica.apply.applier.SLICE", 0.0)
    await rejoin(member)
    await member.group.when().committed().reaches(index)
    for _ in range(10):
        await asyncio.sleep(0)
    answer = member.group.query(VALUE, Consistency.WEAK)
    assert answer.done()
    assert await answer == 100


@pytest.mark.slow
async def test_sole_voter_does_not_answer_from_an_old_hint(members: Members) -> None:
    member = await members.start()
    await member.group.execute(ONE)
    await member.restart()
    await member.stop()
    old = stored_hint(member)
    await member.start()
    await member.group.execute_many([ONE] * 99)
    await member.stop()
    put_hint(member, old)
    await rejoin(member)
    assert await member.group.query(VALUE, Consistency.WEAK) == 100


@pytest.mark.slow
async def test_sole_voter_that_restarts_on_a_full_disk_answers_from_its_hint(
    members: Members,
) -> None:
    member = await members.start()
    await member.group.execute_many([ONE] * 100)
    await member.stop()
    await rejoin(member)
    attach = Loading.attach
    with ExitStack() as full_disk:

        def fill_disk(loading: Loading, opened: OpenedLog) -> None:
            full = StorageFull("planted by the test")
            full_disk.enter_context(patch.object(EngineStore, "commit", side_effect=full))
            attach(loading, opened)

        with patch.object(Loading, "attach", fill_disk):
            assert await weak_value(member) == 100
        assert replica_of(member.group).state.write_blocker == "disk_full"
    await member.group.when().online()
    assert (await member.group.execute(ONE)).result == 101


@pytest.mark.slow
@pytest.mark.parametrize("has_hint", [True, False])
async def test_snapshot_after_a_restart_fails_without_a_leader(
    members: Members, has_hint: bool
) -> None:
    member, *others = await count_to_100(members)
    await members.stop()
    if has_hint:
        await rejoin(member)
        assert await member.group.query(VALUE, Consistency.WEAK) == 100
    else:  # as at the first start after an upgrade from 0.15
        put_hint(member, CommitHint())
        await rejoin(member)
        await assert_waits(member)
    with pytest.raises(SnapshotUnavailable, match="Start a majority"):
        await asyncio.wait_for(member.group.snapshot(), 60)
    await asyncio.gather(*(each.start() for each in others), member.group.when().online())
    await member.group.snapshot()


@pytest.mark.slow
async def test_restarted_member_with_an_encrypted_store_answers_without_a_quorum(
    members: Members,
) -> None:
    encrypted = Settings(network={"encryption_key": EncryptionKey.generate()})
    member, *_ = await count_to_100(members, ON_NETWORK, encrypted)
    await members.stop()
    await rejoin(member)
    assert await weak_value(member) == 100


@pytest.mark.slow
async def test_collection_gains_the_remembered_state_without_a_quorum(members: Members) -> None:
    def open_users(member: Member) -> Any:
        return Dict.writer(
            member.network,
            "users",
            str,
            int,
            key=KEY,
            storage="sqlite",
            consensus=fast(bootstrap_expect=3),
        )

    users = [open_users(await members.add(ON_NETWORK)) for _ in range(3)]
    await asyncio.gather(*(each.when().online() for each in users))
    await users[0].insert("ada", 1)
    await asyncio.gather(*(each.close() for each in users))
    await members.stop()
    await members[0].open()
    alone = open_users(members[0])
    with pytest.raises(QueryOffline, match="has not loaded its state"):
        alone.get("ada")
    await alone.when().reaches(0)
    assert alone.get("ada") == 1
    await alone.close()


@pytest.mark.slow
async def test_weak_query_sees_no_state_in_the_middle_of_the_replay(members: Members) -> None:
    member, *_ = await count_to_100(members)
    await members.stop()
    async with replaying(member):
        answer = member.group.query(VALUE, Consistency.WEAK)
        await leave_time(0.1)
    assert await answer == 100


@pytest.mark.slow
async def test_closed_or_crashed_member_answers_from_its_hint_and_not_from_its_uncommitted_tail(
    members: Members, tmp_path: Path
) -> None:
    member, *_ = await count_to_100(members)
    await until(lambda: stored_hint(member).entry.index == member.group.applied)
    members.world.hub.isolate(member.peer)
    last = await member.group.feed(ONE)
    opened = replica_of(member.group).opened
    assert opened is not None
    await until(lambda: opened.storage.last_id.index == last)
    await opened.call(lambda: copy_files(member.directory, tmp_path / "at-crash"))
    await members.stop()
    await rejoin(member)
    assert await weak_value(member) == 100
    await member.stop()
    copy_files(tmp_path / "at-crash", member.directory)
    await rejoin(member)
    assert await weak_value(member) == 100


@pytest.mark.slow
async def test_close_remembers_commits_that_were_not_applied_yet(members: Members) -> None:
    leader, follower, _ = await count_to_100(members)
    applier_of(follower.group).stop()
    await leader.group.execute(ONE)
    index = leader.group.applied
    await until(lambda: (view := view_of(follower.group)) and view.applicable_index >= index)
    await members.stop()
    await rejoin(follower)
    assert await weak_value(follower) == 101


@pytest.mark.slow
async def test_member_that_restarts_before_it_has_caught_up_still_waits(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    await count_to_100(members)
    member = await members.add()
    # As if the leader's commit index were far ahead of the entries that have arrived.
    loading = driver_of(member.join()).loading
    follow = loading.follow

    def follow_behind(view: View) -> None:
        follow(replace(view, catch_up_index=0))

    monkeypatch.setattr(loading, "follow", follow_behind)
    await until(lambda: member.group.applied > 100)
    await members.stop()
    await rejoin(member)
    await assert_waits(member)


@pytest.mark.real_time
async def test_hint_shares_the_sync_of_the_watermark(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.start()
    # The writer's idle flush would otherwise race with the hint on a busy machine.
    monkeypatch.setattr("mosaik.storage.writer.IDLE_DELAY", 3600)
    monkeypatch.setattr("mosaik.storage.writer.MAX_LAG", 3600)
    monkeypatch.setattr(watermark, "MAX_LAG", 3600)
    await member.group.execute(ONE)
    syncs: list[int] = []
    monkeypatch.setattr(watermark, "sync_data", syncs.append)
    for _ in range(3):
        await member.group.execute(ONE)
        await until(lambda: driver_of(member.group).loading.timer is None)
    assert not syncs
    await member.stop()
    assert len(syncs) == 1
    assert stored_hint(member).entry.index == member.group.applied


@pytest.mark.slow
async def test_hint_must_be_confirmed_by_a_trusted_log_of_its_cluster(members: Members) -> None:
    member, *_ = await members.form(3)
    await member.group.execute_many([ONE] * 3)
    await member.restart()
    opened = replica_of(member.group).opened
    assert opened is not None
    recovered, hard, entry = opened.recovered, opened.recovered.hard_state, opened.hint
    assert entry.index > 3

    async def check(hint: LogId = entry, cluster: bytes = hard.cluster_id, **changes: Any) -> LogId:
        state = replace(recovered, **changes)
        return await opened.call(
            lambda: usable_hint(CommitHint(cluster, hint), opened.storage, state)
        )

    def snapshot(cluster: bytes) -> SnapshotRef:
        return SnapshotRef(LogId(9, 99, 9), "", 0, b"", SnapshotMetadata(cluster))

    assert await check() == entry
    assert await check(LogId(9, 98, 7), snapshot=snapshot(hard.cluster_id)) == LogId(9, 99, 9)
    refused = {
        "cluster": await check(cluster=bytes(32)),
        "term": await check(entry._replace(term=entry.term + 1)),
        "checksum": await check(entry._replace(checksum=entry.checksum ^ 1)),
        "beyond the log": await check(entry._replace(index=98)),
        "beyond the snapshot": await check(LogId(9, 100, 7), snapshot=snapshot(hard.cluster_id)),
        "foreign snapshot": await check(snapshot=snapshot(bytes(32))),
        "no hint": await check(LogId(), snapshot=snapshot(hard.cluster_id)),
        "quarantined": await check(hard_state=replace(hard, quarantine=True)),
        "untrusted": await check(sync_failure="replace the store"),
    }
    assert refused == dict.fromkeys(refused, LogId())


@pytest.mark.slow
async def test_hint_in_a_suspect_tail_is_not_used(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(repair_fetch, "MAX_WAIT", 0)
    await members.add(storage=Server(str(tmp_path)))
    await count_to_100(members)
    member = members[0]
    # A vote that is lost too would make the store corrupt, so no election may follow the image.
    if member.group.is_leader:
        await member.group.transfer_leadership(members[1].peer)
    await member.group.execute(ONE)
    earlier = member.storage.image()
    await member.group.execute(ONE)
    await member.stop()
    await members.stop()
    member.storage.fail_over(earlier)
    await rejoin(member)
    await assert_waits(member)
    view = view_of(member.group)
    assert view is not None
    assert view.suspect_index >= stored_hint(member).entry.index > view.last_index


@pytest.mark.slow
async def test_member_stops_answering_when_its_peers_prove_that_its_disk_was_rolled_back(
    members: Members, tmp_path: Path
) -> None:
    _, member, _ = await count_to_100(members)
    await member.stop()
    copy_files(member.directory, tmp_path / "old")
    await (await member.start()).execute_many([ONE] * 5)
    await member.stop()
    copy_files(tmp_path / "old", member.directory)
    await rejoin(member)
    await until(lambda: (view := view_of(member.group)) and view.quarantined)
    await assert_waits(member)
    await member.stop()
    await rejoin(member)
    await assert_waits(member)


@pytest.mark.slow
async def test_member_stops_if_a_leader_contradicts_the_entry_of_its_hint(
    members: Members, tmp_path: Path
) -> None:
    member, *others = await count_to_100(members)
    await members.stop()
    for number, each in enumerate(others):
        copy_files(each.directory, tmp_path / f"old-{number}")
    await asyncio.gather(*(each.start() for each in members))
    await member.group.execute_many([ONE] * 5)
    await members.stop()
    for number, each in enumerate(others):
        copy_files(tmp_path / f"old-{number}", each.directory)
    await asyncio.gather(*(each.start() for each in others))
    await others[0].group.execute_many([Counter.Increment(1000)] * 9)
    # A later term, so that the member's own entries cannot pass for the leader's.
    for each in others:
        await each.restart()
    members.world.hub.isolate(member.peer)
    await rejoin(member)
    assert await weak_value(member) == 105
    members.world.hub.heal()
    assert isinstance(await cause_of_end(member), ClusterLost)


def _reset(member: Member) -> None:
    assert main(["log", "reset", "sqlite", f"--data-dir={member.directory}", "--yes"]) == 0


def _recover(member: Member) -> None:
    force_new_cluster(member.directory)


def _restore(member: Member) -> None:
    backup = str(member.directory.parent / "backup")
    assert main(["log", "backup", "sqlite", backup, f"--data-dir={member.directory}"]) == 0
    _reset(member)
    asyncio.run(Operator.restore(backup, "sqlite", data_dir=member.directory, new_cluster=True))


@pytest.mark.slow
@pytest.mark.parametrize("operation", [_reset, _recover, _restore])
async def test_hint_from_before_an_operation_on_the_log_is_not_used(
    members: Members, operation: Callable[[Member], None]
) -> None:
    member, *_ = await count_to_100(members, ON_NETWORK)
    await members.stop()
    hint = stored_hint(member)
    await asyncio.to_thread(operation, member)
    put_hint(member, hint)  # Even if the operation has not erased it.
    await rejoin(member)
    await until(lambda: view_of(member.group))
    opened = replica_of(member.group).opened
    assert opened is not None
    assert opened.hint == LogId()
    if operation is _reset:
        await assert_waits(member)
    else:  # It is the new cluster's only voter.
        assert await weak_value(member) == 100


@pytest.mark.slow
async def test_copied_store_waits_until_the_member_has_caught_up_on_it(members: Members) -> None:
    member, *others = await count_to_100(members, ON_NETWORK)
    await members.stop()
    url = f"sqlite://{member.directory}/copy.db"
    copy = ["log", "copy", "sqlite", url, f"--data-dir={member.directory}"]
    assert await asyncio.to_thread(main, copy) == 0
    await rejoin(member, Settings(storage=url))
    await assert_waits(member)
    await asyncio.gather(member.group.when().online(), *(each.start() for each in others))
    await members.stop()
    await rejoin(member)
    assert await weak_value(member) == 100


@pytest.mark.slow
async def test_replay_up_to_the_hint_runs_no_task(members: Members) -> None:
    post_office.reset()
    post_office.STUCK.add("slow")
    member, *_ = await members.form(3, machine=post_office.Office)
    await post(member.group, "slow", "q")
    await until(lambda: post_office.RUNS)
    await members.stop()
    post_office.reset()
    await rejoin(member)
    assert await member.group.query(post_office.Office.sent(), Consistency.WEAK) == []
    await leave_time(0.5)
    assert not post_office.RUNS


@pytest.mark.slow
async def test_weak_query_of_a_client_waits_for_the_replay_and_needs_no_quorum(
    members: Members,
) -> None:
    member, *_ = await count_to_100(members, ON_NETWORK)
    await members.stop()
    async with AsyncExitStack() as stack:
        barrier = stack.enter_context(patch.object(ReadQueue, "catch_up"))
        async with replaying(member):
            client = await stack.enter_async_context(member.client(Counter()))
            answer = asyncio.ensure_future(client.query(VALUE, Consistency.WEAK))
            await until(lambda: answer.done() or replica_of(member.group).requests.unfinished())
        assert await answer == 100
        barrier.assert_not_called()


async def test_weak_query_of_a_client_fails_on_a_member_without_a_state(members: Members) -> None:
    members.voters = 3
    member = await members.join(ON_NETWORK)
    async with member.client(Counter()) as client:
        with pytest.raises(QueryOffline):
            await client.query(VALUE, Consistency.WEAK, timeout=1)


@pytest.mark.slow
async def test_client_without_a_quorum_moves_to_the_member_that_has_loaded_its_state(
    members: Members,
) -> None:
    loaded, empty, _ = await count_to_100(members, ON_NETWORK)
    await members.stop()
    await asyncio.to_thread(_reset, empty)
    for each in (loaded, empty):
        await rejoin(each)
    assert await weak_value(loaded) == 100
    await until(lambda: view_of(empty.group))
    async with empty.client(Counter(), bootstrap=[*empty.addresses, *loaded.addresses]) as client:
        assert await client.query(VALUE, Consistency.WEAK) == 100


@pytest.mark.slow
async def test_replay_by_newer_code_shows_the_version_in_force(members: Members) -> None:
    member, *_ = await members.form(3, machine=V1)
    await member.group.execute(Add(100))
    await members.stop()
    await rejoin(member, Settings(machine=V2))
    assert await member.group.query(Total(), Consistency.WEAK) == 100
    with pytest.raises(VersionNotInForce):
        await member.group.query(Cents(), Consistency.WEAK)


@pytest.mark.slow
async def test_replay_by_code_that_is_too_old_answers_nothing(members: Members) -> None:
    member, *_ = await members.form(3, machine=V1)
    for each in members:
        await each.restart(machine=V2)
    await member.group.upgrade()
    await members.stop()
    await rejoin(member, Settings(machine=V1))
    with pytest.raises(GroupTerminated) as raised:
        await member.group.query(Total(), Consistency.WEAK)
    assert isinstance(raised.value.__cause__, GroupMismatch)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("has_quorum", "lacks"), [(True, "entries"), (True, "a snapshot"), (True, ""), (False, "")]
)
async def test_code_that_does_not_fit_the_replayed_state_neither_answers_nor_comes_online(
    members: Members, has_quorum: bool, lacks: str
) -> None:
    old = release()
    await members.form(3, machine=old, snapshots={"keep": 1})
    for each in members:
        await each.restart(machine=release(method("refund")))
    leader, member, other = await members.leader_first()
    await leader.group.upgrade()
    await run(member, "self.schedule(Shop.refund(), after=600, key='late')")
    for each in [member] if has_quorum else [member, leader, other]:
        await each.stop()
    if lacks:
        await run(leader, "pass")
    if lacks == "a snapshot":
        await leader.group.snapshot()
    await rejoin(member, Settings(machine=old))
    with pytest.raises(GroupTerminated if has_quorum else QueryOffline):
        await member.group.query(old.read("self.limit"), Consistency.WEAK)
    assert replica_of(member.group).state.has_been_ready is False
    assert counters_of(member.group).snapshots_restored == (lacks == "a snapshot")
