"""An exception fails its command and nothing else. The simulator's `--exceptions` adds the faults."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar
from unittest.mock import Mock, patch

import pytest

from mosaik import (
    ApplyError,
    BatchRejected,
    Client,
    CommandFailed,
    Consistency,
    GroupTerminated,
    Machine,
    Network,
    SnapshotPolicy,
    command,
    query,
)
from mosaik.admin.restore import restore_store
from mosaik.coordination import watch
from mosaik.groups.bonds.wire import Clearance, ClearanceRequest, Release
from mosaik.groups.runtime import backup
from mosaik.groups.runtime.machine.failures.judge import Judge
from mosaik.groups.runtime.machine.failures.replica import Failures
from mosaik.groups.runtime.machine.failures.rule import Evidence, blockers
from mosaik.primitives.membership import Member, Replica, Role
from mosaik.storage.backup.format import check_backup
from mosaik.testing import Cluster, assert_replicas_agree
from tests.groups.fakes import KEY, FakeNode, FakeStore, World, fast
from tests.groups.runtime.snapshots import harness
from tests.groups.runtime.snapshots.harness import AnyGroup, Gate, corrupt, files, running
from tests.groups.test_group import close_all
from tests.waiting import turns, until


class Ledger(Machine, name="ledger"):
    """``divide(0)`` changes the state and raises, unless the class is fixed."""

    items: list[int] = []
    fallback: ClassVar[int] = 0
    calls: ClassVar[list[int]] = []

    @command
    def divide(self, by: int) -> int:
        self.calls.append(by)
        self.items.append(by)
        self.emit("item", by)
        return 60 // (by or self.fallback)

    @command
    def later(self, by: int, key: str) -> None:
        self.schedule(Ledger.divide(by), after=0, key=key)

    @command
    def ignore(self, padding: bytes) -> None:
        pass

    @query
    def all(self) -> list[int]:
        return self.items


class Fixed(Ledger):
    fallback: ClassVar[int] = 1


class Stopping(Ledger):
    stop_on_exception = True


class Gated(Ledger):
    """Waits at ``gate`` in the next restore."""

    gates: ClassVar[list[Gate]] = []

    def restore(self, chunks: Iterable[bytes]) -> None:
        super().restore(chunks)
        if self.gates:
            self.gates.pop()()


@dataclass
class Divisor:
    value: int
    least: ClassVar[int] = 0

    def __post_init__(self) -> None:
        if self.value < self.least:
            raise ValueError("too small")


class Awkward(Ledger):
    @command
    def divide_by(self, divisor: Divisor) -> int:
        return self.divide(divisor.value)

    @command
    def raise_unprintable(self) -> None:
        raise KeyError(10**5000)


async def fails(call: Any) -> None:
    with pytest.raises(CommandFailed, match=r"^ZeroDivisionError: integer division"):
        await call


async def stops(call: Any) -> None:
    with pytest.raises(GroupTerminated) as error:
        await call
    assert isinstance(error.value.__cause__, ApplyError)


# -- the rule ---------------------------------------------------------------------------------------

A, B, C = (Replica(bytes([n]) * 32, bytes(16), 0) for n in range(3))


@pytest.mark.parametrize(
    ("third", "joined", "term_start", "expected"),
    [
        (Evidence(None, 10), 1, 5, set[Replica]()),
        (Evidence(None, 0), 1, 5, {C}),
        (Evidence(None, 9), 1, 5, {C}),
        (Evidence(9), 1, 5, set[Replica]()),
        (Evidence(10), 1, 5, {C}),
        (None, 1, 10, set[Replica]()),
        (None, 1, 11, {C}),
        (None, 12, 11, set[Replica]()),
    ],
)
def test_rule_waits_for_learner_that_can_have_applied_the_command(
    third: Evidence | None, joined: int, term_start: int, expected: set[Replica]
) -> None:
    members = [Member(A, Role.VOTER), Member(B, Role.VOTER), Member(C, Role.LEARNER, joined=joined)]
    evidence = {A: Evidence(None, 10), B: Evidence(None, 10), **({C: third} if third else {})}
    assert blockers(10, members, [A, B], evidence, term_start) == expected


@pytest.mark.parametrize("joined", [1, 25], ids=["never removed", "joined again in this term"])
def test_first_clearance_assumes_that_entries_of_earlier_terms_were_applied(joined: int) -> None:
    """Otherwise a replica that applied a command, and now raises, would consent to voiding it."""
    granted: list[Clearance] = []
    judge = Judge(Mock(), term=3, term_start=20, on_own=granted.append)
    judge.on_request(None, ClearanceRequest(bytes(16), 3, A))
    view = Mock(commit_index=30, last_index=30)
    view.configuration.find.return_value = Member(A, Role.LEARNER, joined=joined)
    judge.grant(view)
    assert [each.ceiling for each in granted] == [19]


async def test_release_after_exception_covers_earlier_commands_of_its_chunk() -> None:
    """Commands 11 to 14 have succeeded here, so the leader must not void one of them."""
    port = Mock(settings=fast())
    port.activity.log_fields.return_value = None
    failures = Failures(port, Ledger(), Mock(applied=10))
    bond = failures._bond = Mock()
    request = failures._request = ClearanceRequest(bytes(16), 3, A)
    failures.on_message(bond, Clearance(request, horizon=20, ceiling=0))
    assert failures.on_raised(ApplyError("raised", index=15))
    failures.release()
    bond.send.assert_called_once_with(Release(request, ceiling=14))


def test_rule_waits_for_majority_although_no_other_voter_has_tried() -> None:
    members = [Member(each, Role.VOTER) for each in (A, B, C)]
    assert blockers(10, members, [A, B, C], {A: Evidence(None, 10)}, 5) == {B, C}


# -- one node ---------------------------------------------------------------------------------------


async def test_failed_commands_of_a_batch_leave_no_trace_even_after_restart_with_fixed_code(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with running(tmp_path, Ledger()) as group:
        with pytest.raises(BatchRejected) as error:
            await group.execute_many([Ledger.divide(by) for by in (1, 0, 2, 0, 0, 3)])
        failed = [isinstance(each, CommandFailed) or each for each in error.value.results]
        assert failed == [60, True, 30, True, True, 20]
        assert await group.query(Ledger.all()) == [1, 2, 3]
        assert group._running.activity.counters.commands_failed == 3
    async with running(tmp_path, Fixed()) as group:
        assert await group.query(Ledger.all()) == [1, 2, 3]
        events = aiter(watch(group, "item", since=0))
        assert [(await anext(events)).value for _ in range(3)] == [1, 2, 3]
    assert sum(each.exc_info is not None for each in caplog.records) == 3


async def test_weak_query_during_rebuild_sees_neither_changed_nor_earlier_state(
    tmp_path: Path,
) -> None:
    async with running(tmp_path, Gated()) as group:
        await group.snapshot()
        applied = await group.execute(Ledger.divide(1))
        Gated.gates.append(gate := Gate())
        failing = asyncio.ensure_future(group.execute(Ledger.divide(0)))
        await gate.reached.wait()
        reading = asyncio.ensure_future(group.query(Ledger.all(), Consistency.WEAK))
        await turns(5)
        assert (group.applied, (await group.inspect()).online) == (applied, True)
        gate.open()
        assert await reading == [1]
        await fails(failing)


async def test_second_failure_replays_only_the_commands_since_the_first(tmp_path: Path) -> None:
    async with running(tmp_path, Ledger()) as group:
        await group.execute_many([Ledger.divide(1)] * 1000)
        await fails(group.execute(Ledger.divide(0)))
        Ledger.calls.clear()
        await fails(group.execute(Ledger.divide(0)))
        await group.query(Ledger.all())
        assert Ledger.calls == [0]


@pytest.mark.slow
async def test_replay_that_is_short_beside_the_state_is_not_followed_by_a_snapshot(
    tmp_path: Path,
) -> None:
    machine = Ledger()
    async with running(tmp_path, machine) as group:
        machine.items += [2**60] * 150_000
        await group.snapshot()
        await group.execute_many([Ledger.divide(1)] * 1000)
        for _ in range(2):  # The second rebuild would wait for a snapshot after the first.
            await fails(group.execute(Ledger.divide(0)))
        assert group._running.activity.counters.snapshots_taken == 1


@pytest.mark.slow
async def test_rebuild_from_older_snapshot_finds_the_verdicts_again(tmp_path: Path) -> None:
    async with running(tmp_path, Ledger()) as group:
        await group.snapshot()
        await fails(group.execute(Ledger.divide(0)))
        await group.execute(Ledger.divide(1))
        await group.snapshot()
        corrupt(files(tmp_path)[-1])
        await fails(group.execute(Ledger.divide(0)))
        assert await group.query(Ledger.all()) == [1]


async def test_failed_timer_is_consumed_and_later_timers_fire(tmp_path: Path) -> None:
    async with running(tmp_path, Ledger()) as group:
        await group.execute_many([Ledger.later(0, "a"), Ledger.later(2, "b")])
        assert (await anext(aiter(watch(group, "item", since=0)))).value == 2
        assert group._running.activity.counters.commands_failed == 1


async def test_result_that_precedes_a_failure_in_its_chunk_is_visible_to_a_weak_query(
    tmp_path: Path,
) -> None:
    async with running(tmp_path, Ledger()) as group:
        first = group.execute(Ledger.divide(1))
        second = group.execute(Ledger.divide(0), idempotency_key="starts another group")
        await first
        assert await group.query(Ledger.all(), Consistency.WEAK) == [1]
        await fails(second)


@pytest.mark.slow
async def test_retry_with_the_key_of_a_failed_command_fails_alike_even_with_fixed_code(
    tmp_path: Path,
) -> None:
    for machine in (Ledger(), Fixed(), Fixed()):
        async with (
            Network("test", data_dir=tmp_path, listen="127.0.0.1:0") as network,
            harness.join(network, machine) as group,
            Client("test", bootstrap=network.addresses, key=KEY, machine=machine) as client,
        ):
            await fails(client.execute(Ledger.divide(0), idempotency_key="once"))
            await fails(group.execute(Ledger.divide(0), idempotency_key="once"))
            if isinstance(machine, Fixed):
                await group.snapshot()
            assert await client.query(Ledger.all()) == []


async def test_exception_that_cannot_be_printed_fails_only_its_command(tmp_path: Path) -> None:
    async with running(tmp_path, Awkward()) as group:
        with pytest.raises(CommandFailed, match=r"^KeyError: "):
            await group.execute(Awkward.raise_unprintable())


async def test_restart_with_code_that_cannot_decode_a_failed_command_skips_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running(tmp_path, Awkward()) as group:
        await fails(group.execute(Awkward.divide_by(Divisor(0))))
        await group.execute(Awkward.divide_by(Divisor(1)))
    monkeypatch.setattr(Divisor, "least", 1)
    async with running(tmp_path, Awkward()) as group:
        assert await group.query(Ledger.all()) == [1]


@pytest.mark.slow_variants
@pytest.mark.parametrize("order", [(1, 0), (0, 1, 0)], ids=["undecided", "verdict ahead"])
async def test_backup_between_a_command_and_its_verdict_restores_without_the_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, order: tuple[int, ...]
) -> None:
    async with running(tmp_path / "old", Ledger(), enabled=False) as group:
        catch_up, calls = backup._wait_for_catch_up, [Ledger.divide(by) for by in order]

        async def catch_up_to_first_success(_: object) -> None:
            monkeypatch.setattr(backup, "_wait_for_catch_up", catch_up)
            batch = [group.execute(each, idempotency_key=str(n)) for n, each in enumerate(calls)]
            asyncio.gather(*batch, return_exceptions=True)
            await batch[-2]

        monkeypatch.setattr(backup, "_wait_for_catch_up", catch_up_to_first_success)
        await group.backup(file := tmp_path / "backup")
        assert await harness.pruned_index(group) == 0
    restore_store(
        file, check_backup(file), "sqlite", data_dir=tmp_path / "new", new_clusters=[group.id]
    )
    async with running(tmp_path / "new", Fixed()) as group:
        assert await group.query(Ledger.all()) == [1]


async def test_sole_voter_decides_its_failing_commands_before_it_closes(tmp_path: Path) -> None:
    async with running(tmp_path, Ledger()) as group:
        await group.feed_many([Ledger.divide(by) for by in (0, 0, 1, 0)])
    async with running(tmp_path, Ledger()) as group:
        assert await group.query(Ledger.all()) == [1]


async def test_restart_with_broken_code_stops_the_node(tmp_path: Path) -> None:
    async with running(tmp_path, Fixed()) as group:
        await group.execute(Ledger.divide(0))
    async with running(tmp_path, Ledger(), online=False) as group:
        await stops(group.when().online())


async def test_machine_that_chooses_to_stop_ends_the_group(tmp_path: Path) -> None:
    async with running(tmp_path, Stopping()) as group:
        await stops(group.execute(Ledger.divide(0)))


# -- three nodes ------------------------------------------------------------------------------------

CONFIG = fast(bootstrap_expect=3, election_timeout=1.0, forward_timeout=10.0, query_timeout=10.0)


def join(
    node: FakeNode, store: FakeStore, machine: Ledger, snapshots: Path | None = None
) -> AnyGroup:
    stage = node.groups.with_key(KEY).with_state_machine(machine)
    if snapshots is not None:
        url = (snapshots / node.peer.short).as_uri()
        stage = stage.with_snapshots(SnapshotPolicy(url=url, keep=1))
    return stage.with_log_storage(store).with_consensus_config(CONFIG).join()


async def three(
    world: World, snapshots: Path | None = None
) -> list[tuple[FakeNode, FakeStore, AnyGroup]]:
    """Return the leader and two followers, which have all applied one command."""
    parts = [(await world.node(), FakeStore()) for _ in range(3)]
    members = [(node, store, join(node, store, Ledger(), snapshots)) for node, store in parts]
    for _, _, group in members:
        await group.when().online()
    await members[0][2].execute(Ledger.divide(1))
    for _, _, group in members:
        await group.query(Ledger.all())
    return sorted(members, key=lambda each: not each[2].is_leader)


@pytest.mark.slow
@pytest.mark.parametrize("restarted", [0, 1], ids=["leader", "follower"])
async def test_graceful_restart_under_failing_commands_halts_nothing(
    world: World, restarted: int
) -> None:
    members = await three(world)
    (node, store, group), other = members[restarted], members[2][2]
    calls = [other.execute(Ledger.divide(by)) for by in (0, 0, 2, 0) * 3]
    await turns(20)
    await group.close()
    await fails(other.execute(Ledger.divide(0)))
    group = join(node, store, Fixed())
    outcomes = await asyncio.gather(*calls, return_exceptions=True)
    assert [isinstance(each, CommandFailed) for each in outcomes] == [True, True, False, True] * 3
    await group.when().online()
    assert await group.query(Ledger.all()) == [1, 2, 2, 2]
    await close_all([group, *(each for _, _, each in members)])


@pytest.mark.parametrize("broken", [0, 1], ids=["leader", "follower"])
async def test_exception_on_one_replica_stops_only_that_replica(world: World, broken: int) -> None:
    groups = [group for _, _, group in await three(world)]
    for group in groups:
        vars(group._running.machine)["fallback"] = int(group is not groups[broken])
    await groups[2].execute(Ledger.divide(0))
    await stops(groups[broken].when().committed().reaches(1000))
    assert await groups[2].query(Ledger.all()) == [1, 0]
    await close_all(groups)


@pytest.mark.slow
async def test_member_that_applied_and_went_silent_blocks_the_verdict_and_is_named(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    (_, _, leader), (_, _, other), (node, _, silent) = await three(world)
    vars(silent._running.machine)["fallback"] = 1
    vars(silent._running.host.failures)["on_message"] = Mock()
    await silent.execute(Ledger.divide(0))
    node.crash()
    with caplog.at_level(logging.ERROR):
        await until(lambda: f"waiting for {node.peer.short}" in caplog.text, 5)
    problems = {each.code: each.message for each in (await leader.inspect()).problems}
    assert node.peer.short in problems["command_undecided"]
    assert await leader.query(Ledger.all(), Consistency.WEAK) == [1]
    await close_all([leader, other, silent])


@pytest.mark.slow
@pytest.mark.parametrize("backlog", [0, 100])
async def test_rejoined_replica_skips_command_voided_after_its_removal(
    world: World, backlog: int
) -> None:
    """The term and the bond outlast the removal, but the clearance must not."""
    (_, _, leader), (_, _, other), (node, _, removed) = await three(world)
    vars(removed._running.machine)["fallback"] = 1
    # The leader's report would end the clearance too, but only a heartbeat later.
    vars(removed._running.host.failures)["_answer_inquiries"] = Mock()
    await leader.remove(node.peer)
    await fails(leader.execute(Ledger.divide(0)))
    # With a backlog, the command arrives well before the configuration that adds the replica again.
    await asyncio.gather(*(leader.execute(Ledger.ignore(bytes(32_000))) for _ in range(backlog)))
    await until(lambda: removed.applied >= leader.applied, 30)
    assert await removed.query(Ledger.all()) == [1]
    await close_all([leader, other, removed])


@pytest.mark.slow
async def test_replica_rejoined_through_snapshot_skips_command_voided_after_its_removal(
    world: World, tmp_path: Path
) -> None:
    """The snapshot replaces the removal's entry, so the replica never receives that entry."""
    (_, _, leader), (_, _, other), (node, _, removed) = await three(world, tmp_path)
    failures = removed._running.host.failures
    vars(removed._running.machine)["fallback"] = 1
    vars(failures)["_answer_inquiries"] = Mock()
    # The replica drops Raft's messages, but keeps its bond and its term.
    with patch.object(removed._running.host._port, "push_progress"):
        await leader.remove(node.peer)
        await leader.execute(Ledger.divide(2))
        await leader.snapshot()
        await fails(leader.execute(Ledger.divide(0)))
        assert failures._clearance is not None
    await until(lambda: removed.applied >= leader.applied, 30)
    assert removed._running.activity.counters.snapshots_restored == 1
    assert await removed.query(Ledger.all()) == [1, 2]
    await close_all([leader, other, removed])


@pytest.mark.real_time
@pytest.mark.slow
async def test_instrumented_processes_void_a_command_and_their_states_agree(tmp_path: Path) -> None:
    machine, root = "tests.groups.runtime.machine.test_failures:Ledger", Path(__file__).parents[4]
    async with Cluster(tmp_path, machine=machine, path=[root], instrumented=True) as cluster:
        await cluster.wait_online()
        async with cluster.client(machine=Ledger()) as client:
            await client.execute(Ledger.divide(1))
            await fails(client.execute(Ledger.divide(0)))
            await client.execute(Ledger.divide(2))
        await assert_replicas_agree(cluster)
