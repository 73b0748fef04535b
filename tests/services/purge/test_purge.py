"""Purges of groups in this process, with a planted bug for each place that holds a deleted value."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from mosaik import Machine, backfill, command
from mosaik._system.syncs import rename_synced
from mosaik.coordination import KV, watch
from mosaik.errors import Compacted, ConfigError, Rejected, ResultUnavailable
from mosaik.machines import Counter, KeyValue
from mosaik.machines.key_value.ranges import Range
from mosaik.primitives.encryption import EncryptionKey
from mosaik.primitives.membership import Replica
from mosaik.replica.apply.host import MachineHost
from mosaik.replica.sessions.keys.table import KeyTable
from mosaik.replica.sessions.purge_state import (
    Begin,
    Claim,
    Finish,
    PurgeState,
    TurnOutcome,
)
from mosaik.replica.sessions.session_table import SessionTable
from mosaik.replica.snapshots.page_files import PageFiles
from mosaik.services.purge.member import Purger, purger_of
from mosaik.services.purge.progress import report_purge
from mosaik.state_machine.protocol.events import EventRequest
from mosaik.storage.backends.free_space import FreeSpace
from mosaik.storage.backends.lmdb import store as lmdb_engine
from mosaik.storage.framework.store import EngineStore
from mosaik.storage.snapshots import file
from tests.planting import Change, edits, skips
from tests.services.purge.nodes import Nodes
from tests.services.purge.people import BACKENDS, MARK, People, add_until, holders
from tests.support.probes import counters_of, peer_of, replica_of, view_of
from tests.waiting import until


async def first_event(group: Any, since: int = 0) -> object:
    try:
        return (await anext(watch(group, "people", type=str, since=since))).value
    except Compacted:
        return Compacted


async def check_sole_member(nodes: Nodes) -> None:
    group = await nodes.start("sqlite")
    await nodes.store_and_delete()
    assert (await group.purge()).is_complete, "the purge is incomplete"
    assert not holders(nodes.directory), "the purge is incomplete"
    assert await first_event(group) is Compacted, "the purge is incomplete"
    assert len(nodes.snapshots("sqlite")) == 2


async def test_purge_of_idle_sole_member_erases_value(nodes: Nodes) -> None:
    await check_sole_member(nodes)


@pytest.mark.slow
async def test_learner_that_was_removed_before_purge_erases_value_on_return(nodes: Nodes) -> None:
    nodes.settings = {"max_voters": 1, "dead_voter_timeout": 1.5}
    group = await nodes.start("lmdb")
    await nodes.start("sqlite")
    await nodes.store_and_delete()
    await nodes.stop("sqlite")
    await until(lambda: not view_of(group).configuration.learners, 60)
    assert (await group.purge()).outstanding
    assert holders(nodes.directory)
    await nodes.start("sqlite")
    await until(lambda: len(purger_of(replica_of(group)).state.outcomes) == 2, 60)
    assert not holders(nodes.directory)


@pytest.mark.slow
async def test_learner_that_is_removed_before_its_turn_stays_outstanding(nodes: Nodes) -> None:
    nodes.settings = {"max_voters": 1}
    group = await nodes.start("lmdb")
    await nodes.start("sqlite")
    await nodes.store_and_delete()
    peer = peer_of(nodes.groups["sqlite"])
    await nodes.stop("sqlite")
    assert (await group.purge()).outstanding == (peer.hex(),)
    await group.remove(peer)
    assert (await report_purge(replica_of(group))).outstanding == (peer.hex(),)
    report = await group.purge()
    assert report.outstanding == (peer.hex(),)
    assert f"mosaik member forget {peer.short}" in report.obstacles[0]


BUGS = {
    "events stay": edits(MachineHost._on_purge_step, "history.revision + 1", "0"),
    "results of keys stay": skips(KeyTable.purge),
    "results of sessions stay": edits(SessionTable._apply_purge, "len(session.results)", "0"),
    "pages stay": skips(PageFiles.rebuild),
    "free space stays": skips(EngineStore.rewrite),
}


@pytest.mark.slow
@pytest.mark.parametrize("bug", BUGS.values(), ids=BUGS)
async def test_search_finds_value_that_planted_bug_leaves(
    nodes: Nodes, bug: Change, monkeypatch: pytest.MonkeyPatch
) -> None:
    bug.plant(monkeypatch)
    with pytest.raises(AssertionError, match="the purge is incomplete"):
        await check_sole_member(nodes)


async def test_query_waits_while_rows_are_rebuilt(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    group = await nodes.start("sqlite")
    await group.execute(People.add())
    rebuild, queries = PageFiles.rebuild, list[Any]()

    def rebuild_between_queries(*arguments: Any) -> None:
        queries.append(asyncio.ensure_future(group.query(People.totals())))
        rebuild(*arguments)
        queries.append(asyncio.ensure_future(group.query(People.totals())))

    monkeypatch.setattr(PageFiles, "rebuild", rebuild_between_queries)
    await group.purge()
    assert await asyncio.gather(*queries) == [(1, 0), (1, 0)]


async def test_watcher_that_is_behind_is_told_of_lost_events(nodes: Nodes) -> None:
    group = await nodes.start("lmdb")
    since = (await group.read_events(EventRequest("people"))).revision
    await nodes.store_and_delete()
    await group.purge()
    assert await first_event(group, since) is Compacted


@pytest.mark.slow
@pytest.mark.parametrize("backends", [BACKENDS, BACKENDS[:1]], ids=["three", "one"])
async def test_purge_under_load_erases_value_and_fails_no_command(
    nodes: Nodes, backends: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    group = await nodes.start(*backends)
    await nodes.store_and_delete()
    places = {"/".join(each.split("/")[:2]) for each in holders(nodes.directory)}
    assert len(places) > 2 * len(backends)
    assert "sqlite/pages" in places
    assert await first_event(group) == MARK
    take_turn, turns = Purger._take_turn, list[str]()

    async def watched(*arguments: Any) -> TurnOutcome:
        turns.append("begins")
        outcome = await take_turn(*arguments)
        turns.append("ends")
        return outcome

    monkeypatch.setattr(Purger, "_take_turn", watched)
    results, stop = list[int](), list[object]()
    load = asyncio.gather(*(add_until(each, results, stop) for each in nodes.groups.values()))
    report = await group.purge()
    stop.append(True)
    await load
    assert (report.outstanding, report.pauses_commands) == ((), len(backends) == 1)
    assert turns == ["begins", "ends"] * len(backends)
    assert not holders(nodes.directory)
    assert sorted(results) == [*range(1, len(results) + 1)]
    for name, each in nodes.groups.items():
        assert len(nodes.snapshots(name)) >= 2
        assert await first_event(each) is Compacted
        with pytest.raises(ResultUnavailable):
            await each.execute(People.put(MARK), idempotency_key="first")
        assert await each.query(People.totals()) == (len(results), 300)
        assert not counters_of(each).store_failures
    assert not holders(nodes.directory)  # The repeats have not written their argument again.


@pytest.mark.slow
@pytest.mark.parametrize("is_removed", [False, True])
async def test_absent_member_purges_when_it_returns(nodes: Nodes, is_removed: bool) -> None:
    await nodes.start(*BACKENDS)
    await nodes.store_and_delete()
    group, peer = nodes.groups["lmdb"], peer_of(nodes.groups["sqlite"])
    await nodes.stop("sqlite")
    await group.execute(People.add())
    if is_removed:
        await group.remove(peer)
    report = await group.purge()
    assert report.outstanding == (peer.hex(),)
    assert report.pauses_commands
    assert {each.split("/")[0] for each in holders(nodes.directory)} == {"sqlite"}
    returned = await nodes.start("sqlite")
    await until(lambda: len(purger_of(replica_of(group)).state.outcomes) == 3)
    assert not holders(nodes.directory)
    assert await returned.query(People.totals()) == (1, 300)


async def test_corrupt_new_snapshot_deletes_nothing(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    group = await nodes.start("lmdb")
    await nodes.store_and_delete()
    before = nodes.snapshots("lmdb")

    def corrupt(partial: Path, path: Path) -> None:
        partial.write_bytes(partial.read_bytes()[:-1])
        rename_synced(partial, path)

    with monkeypatch.context() as patch:
        patch.setattr(file, "rename_synced", corrupt)
        (member,) = (await group.purge()).members
    assert (member.state, nodes.snapshots("lmdb")) == ("failed", before)
    task = purger_of(replica_of(group))._task
    assert task is not None
    await until(task.done)  # It does not poll until its next attempt.
    assert not (await group.inspect()).log.pruned_index
    assert not (await group.purge()).outstanding
    assert not holders(nodes.directory)


@pytest.mark.slow_variants
@pytest.mark.parametrize("backend", BACKENDS)
async def test_rewrite_without_room_is_reported_and_group_serves(
    nodes: Nodes, backend: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    group = await nodes.start(backend)
    edits(FreeSpace.require_for_rewrite, "self.spare()", "-1").plant(monkeypatch)
    (member,) = (await group.purge()).members
    assert "StorageFull" in member.error
    assert (await group.execute(People.add())).result == 1
    assert not counters_of(group).store_failures


@pytest.mark.slow
async def test_rewrite_that_fails_with_closed_engine_is_repeated_later(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: Path) -> None:
        monkeypatch.setattr(lmdb_engine, "rename_synced", rename_synced)
        raise OSError("the rename failed")

    monkeypatch.setattr(f"{Purger.__module__}._MIN_BACKOFF", 3)
    monkeypatch.setattr(lmdb_engine, "rename_synced", fail)
    group = await nodes.start("lmdb")
    await group.execute(People.add())
    await group.purge()
    await until(
        lambda: [each.error for each in purger_of(replica_of(group)).state.outcomes] == [""]
    )
    assert counters_of(group).store_failures == 1
    assert (await group.execute(People.add())).result == 2


async def test_copies_that_may_hold_commands_are_named_and_kept(nodes: Nodes) -> None:
    group = await nodes.start("sqlite")
    backup = nodes.directory / "sqlite" / f"applied-{group.id.short}-00-7.backup"
    rescued = next(nodes.directory.rglob("*.db")).with_name("mosaik-x.rescued")
    backup.write_text(MARK)
    rescued.mkdir()
    (member,) = (await group.purge()).members
    for path in backup, rescued:
        assert path.exists()
        assert any(path.name in each for each in member.leftovers)


@pytest.mark.slow_variants
@pytest.mark.parametrize("backend", BACKENDS)
async def test_purged_encrypted_store_restarts_without_another_turn(
    nodes: Nodes, backend: str
) -> None:
    key = EncryptionKey.generate()
    group = await nodes.start(backend, encryption_key=key)
    await nodes.store_and_delete()
    (member,) = (await group.purge()).members
    assert (member.state, member.leftovers) == ("done", ())
    snapshots = nodes.snapshots(backend)
    await nodes.stop(backend)
    group = await nodes.start(backend, encryption_key=key)
    with pytest.raises(ResultUnavailable):
        await group.execute(People.put(MARK), idempotency_key="first")
    task = purger_of(replica_of(group))._task
    assert task is not None
    await task
    assert nodes.snapshots(backend) == snapshots


async def test_purge_of_key_value_erases_old_revisions(nodes: Nodes) -> None:
    group = await nodes.start("sqlite", machine=KeyValue)
    kv = KV(group)
    revision = await kv.put("ann", MARK.encode())
    await kv.put(MARK, b"")
    await kv.delete(MARK)
    await kv.put("ann", b"new")
    assert holders(nodes.directory)
    assert not (await group.purge()).outstanding
    assert not holders(nodes.directory)
    with pytest.raises((Rejected, Compacted), match="compacted"):
        await group.query(Range("ann", revision=revision))
    assert await kv.put("bob", b"") == revision + 4


async def test_unfinished_backfill_is_named(nodes: Nodes) -> None:
    class Stuck(Machine, name="stuck"):
        notes: dict[str, str] = {}

        @command
        def begin(self) -> None:
            self.notes[MARK] = ""
            self.context.start(Stuck.visit(), key="visit")

        @backfill(over="notes")
        def visit(self, key: str, note: str) -> None:
            raise ValueError

    group = await nodes.start("sqlite", machine=Stuck)
    await group.execute(Stuck.begin())
    assert "the backfill visit " in (await group.purge()).obstacles[0]


async def test_machine_without_snapshots_is_refused(nodes: Nodes) -> None:
    class Plain(Counter):
        @property
        def supports_snapshots(self) -> bool:
            return False

    group = await nodes.start("sqlite", machine=Plain)
    with pytest.raises(ConfigError, match="a purge replaces the log"):
        await group.purge()


def test_turn_of_earlier_purge_does_not_count_for_later_one() -> None:
    one, other = (Replica(name * 32, bytes(16), 0) for name in (b"a", b"b"))
    record = PurgeState().after(Begin(), 1).after(Claim(one, None), 2).after(Begin(), 3)
    assert record.after(Claim(other, None), 4).holder == one
    assert record.after(Finish(1, TurnOutcome(one)), 4) == PurgeState(3)
