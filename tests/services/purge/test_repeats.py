"""A repeat is logged without its arguments, and learns how its command has ended even without a result.

The tests that time a repeat against a lagging member need the deterministic simulator.
"""

import asyncio
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Any

import pytest
from msgspec import Struct

from mosaik import IdempotencyConflict, Machine, Rejected, command
from mosaik.errors import (
    BatchRejected,
    CodecError,
    Offline,
    OutcomeUnknown,
    RejectionUnavailable,
    ResultUnavailable,
)
from mosaik.machines import ApplyContext, StateMachine
from mosaik.primitives.ids import Digest
from mosaik.primitives.session_header import SessionHeader, SessionOp, wrap
from mosaik.protocol.calls.command_codec import CommandCodec
from mosaik.protocol.calls.results import Pending, resolve_batch, result_unavailable
from mosaik.replica.apply.applier import Applier
from mosaik.replica.apply.replay.repeats import RepeatFilter
from mosaik.replica.sessions import session_table
from mosaik.replica.sessions.idempotency import MAX_RESULT_BYTES
from mosaik.replica.sessions.purge_state import Begin, step_codec
from mosaik.replica.sessions.session_table import CachedResult, SessionTable
from mosaik.replica.snapshots.manager import SnapshotManager
from mosaik.services.purge.member import Purger
from mosaik.state_machine.values.result_codec import (
    NO_ERROR,
    NO_OUTCOME,
    NO_RESULT,
    ResultCodec,
    UnavailableResult,
)
from tests.coordination.cluster import Cluster, simulated
from tests.groups.simulated_calls import deafen, start
from tests.planting import returns, skips
from tests.services.purge.people import MARK
from tests.simulation.world.node import SimNode
from tests.support.members import SERVING, Members
from tests.support.probes import applier_of, port_of

REFUSED = f"refused {MARK}"


class Names(Machine, name="names"):
    count: int = 0

    @command
    def add(self, name: str) -> tuple[int, str]:
        if name == REFUSED:
            raise Rejected(name)
        self.count += 1
        return self.count, name


class Add(Struct):
    name: str


class PlainNames(StateMachine[Add, None, tuple[int, str]]):
    add = Add
    count = 0

    @property
    def command_type(self) -> Any:
        return Add

    @property
    def query_type(self) -> Any:
        return type(None)

    @property
    def result_type(self) -> Any:
        return tuple[int, str]

    def signature(self) -> Digest:
        return Digest("names")

    def reset(self) -> None:
        self.count = 0

    def apply(self, command: Add, context: ApplyContext) -> tuple[int, str]:
        if command.name == REFUSED:
            raise Rejected(command.name)
        self.count += 1
        return self.count, command.name

    def query(self, query: None) -> tuple[int, str]:
        return self.count, ""


both_kinds = pytest.mark.parametrize("kind", [Names, PlainNames])


@pytest.fixture(autouse=True)
def without_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the whole log. The first step of a purge drops the results."""
    skips(Purger._start).plant(monkeypatch)


def execute(cluster: Cluster, node: SimNode, call: Any, **options: Any) -> asyncio.Task[Any]:
    return start(cluster, node, lambda group: group.execute(call, **options))


def begin_purge(cluster: Cluster, node: SimNode) -> None:
    cluster.finish(start(cluster, node, lambda group: group._requests.log_purge_step(Begin())))


def count_marked(cluster: Cluster) -> int:
    committed = cluster.world.ledger.cluster(cluster.leader.cluster_id).committed
    return sum(MARK.encode() in entry.payload for entry in committed)


@contextmanager
def lagging(cluster: Cluster, node: SimNode) -> Generator[None]:
    """Let a node apply nothing."""
    applier, apply_slice = applier_of(cluster.group(node)), Applier._apply_slice

    def apply_elsewhere(this: Applier, turn_start: float) -> None:
        if this is not applier:
            apply_slice(this, turn_start)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Applier, "_apply_slice", apply_elsewhere)
        yield
    with cluster.loop(node).as_running():
        applier._schedule()


@pytest.mark.slow_variants
@both_kinds
@pytest.mark.parametrize("is_client", [False, True])
async def test_repeat_after_a_purge_learns_the_outcome_and_logs_no_argument(
    members: Members, kind: Any, is_client: bool
) -> None:
    member = await members.start(SERVING, machine=kind)
    async with member.client(kind()) as client:
        handle, group = client if is_client else member.group, member.group
        await handle.execute(kind.add(MARK), idempotency_key="applied")
        with pytest.raises(Rejected, match=MARK):
            await handle.execute(kind.add(REFUSED), idempotency_key="rejected")
        purged = await group._requests.log_purge_step(Begin())
        with pytest.raises(ResultUnavailable):
            await handle.execute(kind.add(MARK), idempotency_key="applied")
        with pytest.raises(RejectionUnavailable):
            await handle.execute(kind.add(REFUSED), idempotency_key="rejected")
        with pytest.raises(IdempotencyConflict):
            await handle.execute(kind.add(MARK), idempotency_key="rejected")
        last = await handle.execute(kind.add("next"))
        assert last.result == (2, "next")
        core = port_of(group).core
        assert core is not None
        entries = core.entries(purged, last) or ()
        assert sum(each.session.op is SessionOp.REPEAT for each in entries if each.session) == 3
        assert not any(MARK.encode() in each.payload for each in entries)


@pytest.mark.slow
@both_kinds
@pytest.mark.parametrize("name", [MARK, REFUSED])
def test_resend_in_a_session_after_a_purge_logs_no_argument(kind: Any, name: str) -> None:
    with simulated(kind) as cluster:
        leader, node = cluster.leader, cluster.followers[0]
        with lagging(cluster, node):
            heal = deafen(cluster, node)
            task = execute(cluster, node, kind.add(name), timeout=60)
            cluster.run_until(lambda: count_marked(cluster))
            begin_purge(cluster, leader)
            before = count_marked(cluster)
            cluster.run_for(3)
            heal()
            log = cluster.world.ledger.cluster(leader.cluster_id).committed
            cluster.run_until(lambda: log[-1].session and log[-1].session.op is SessionOp.REPEAT)
        assert count_marked(cluster) == before
        cluster.run_until(task.done)
        assert type(task.exception()) is (Rejected if name == REFUSED else type(None))


def test_resent_batch_is_logged_without_its_arguments() -> None:
    with simulated(PlainNames) as cluster:
        node = cluster.followers[0]
        with lagging(cluster, node):
            heal = deafen(cluster, node)
            batch = start(cluster, node, lambda it: it.execute_many([Add(MARK)] * 3, timeout=60))
            cluster.run_for(3)
            heal()
            log = cluster.world.ledger.cluster(node.cluster_id).committed
            cluster.run_until(lambda: sum(each.session is not None for each in log) >= 6)
        assert cluster.finish(batch).results == [(1, MARK), (2, MARK), (3, MARK)]
        assert count_marked(cluster) == 3


def _repeat_at_a_lagging_leader(kind: Any, *, is_new: bool) -> int:
    """Return how many entries hold an argument whose first use and purge the leader has not applied."""
    with simulated(kind) as cluster:
        slow, other = cluster.followers if is_new else (cluster.leader, cluster.followers[0])
        with lagging(cluster, slow):
            cluster.finish(execute(cluster, other, kind.add(MARK), idempotency_key="key"))
            begin_purge(cluster, other)
            if is_new:
                start(cluster, cluster.leader, lambda it: it.transfer_leadership(slow.peer_id))
                cluster.run_until(lambda: slow.is_leader)
            repeat = execute(cluster, other, kind.add(MARK), idempotency_key="key", timeout=20)
            cluster.run_for(2)
        with pytest.raises(ResultUnavailable):
            cluster.finish(repeat)
        return count_marked(cluster)


@pytest.mark.slow
@both_kinds
@pytest.mark.parametrize("is_new", [False, True])
def test_leader_that_has_not_applied_the_purge_logs_no_argument(kind: Any, is_new: bool) -> None:
    assert _repeat_at_a_lagging_leader(kind, is_new=is_new) == 1


@pytest.mark.slow
@both_kinds
def test_first_use_and_repeat_that_arrive_together_log_the_argument_once(kind: Any) -> None:
    with simulated(kind) as cluster:
        for node in (cluster.leader, cluster.followers[0]):
            cluster.execute(node, kind.add("begins the session"))
        calls = [
            execute(cluster, node, kind.add(MARK), idempotency_key=node.name)
            for node in (cluster.leader, cluster.followers[0])
            for _ in range(2)
        ]
        assert len({cluster.finish(each).result for each in calls}) == 2
        assert count_marked(cluster) == 2


def test_leader_that_is_being_restored_refuses_the_commands_of_sessions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with simulated(PlainNames) as cluster:
        node = cluster.followers[0]
        cluster.execute(node, Add("first"))
        cluster.run_for(1)
        skips(SnapshotManager.poll).plant(monkeypatch)
        for each in (cluster.leader, *cluster.followers):  # Otherwise the leader would hand over.
            applier_of(cluster.group(each)).is_suspended = True
        with pytest.raises((Offline, OutcomeUnknown), match="still applying its log"):
            cluster.execute(node, Add(MARK), timeout=3)
        assert not count_marked(cluster)


def test_commands_behind_a_waiting_one_keep_their_order() -> None:
    with simulated(PlainNames) as cluster:
        slow, node = cluster.followers
        with lagging(cluster, slow):
            start(cluster, cluster.leader, lambda it: it.transfer_leadership(slow.peer_id))
            cluster.run_until(lambda: slow.is_leader)
            keyed = execute(cluster, node, Add("first"), idempotency_key="key")
            cluster.run_for(0.05)
            fed = start(cluster, node, lambda group: group.feed(Add("second")))
            cluster.run_for(0.1)
            assert not fed.done()
        assert cluster.finish(keyed) < cluster.finish(fed)


@pytest.mark.parametrize("is_client", [False, True])
async def test_command_whose_key_expires_on_the_way_is_sent_again_and_applied_once(
    members: Members, is_client: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    guesses = [True, True]

    def guess(*_: object) -> bool:
        return bool(guesses) and guesses.pop()

    monkeypatch.setattr(RepeatFilter, "_is_repeat", guess)
    member = await members.start(SERVING, machine=PlainNames)
    async with member.client(PlainNames()) as client:
        handle: Any = client if is_client else member.group
        calls = [handle.execute(Add(name), idempotency_key=name) for name in "abc"]
        assert [(await each).result for each in calls] == [(1, "a"), (2, "b"), (3, "c")]
        assert not guesses
        assert (await handle.execute(Add("a"), idempotency_key="a")).result == (1, "a")


def test_only_the_leader_may_leave_out_a_command() -> None:
    with pytest.raises(CodecError, match="only the leader"):
        CommandCodec(Names()).check_forwarded([wrap(SessionHeader(SessionOp.REPEAT, 2, 0, 1, 1))])


def _purge(table: SessionTable) -> None:
    table.admit(SessionHeader(SessionOp.PURGE, 0, change=step_codec.encode(Begin())), 9, 0)


def _evict(table: SessionTable) -> None:
    header = SessionHeader(SessionOp.COMMAND, 4, 0, 1, 1)
    assert table.admit(header, 9, 0) is None
    table.record(header, 9, 0, [bytes(MAX_RESULT_BYTES)], {})


@pytest.mark.parametrize("drop", [_purge, _evict])
def test_session_keeps_how_the_commands_of_its_dropped_results_have_ended(
    drop: Callable[[SessionTable], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(session_table, "_MAX_DROPPED", 4)
    table, restored = SessionTable(PlainNames()), SessionTable(PlainNames())
    headers = [SessionHeader(SessionOp.COMMAND, 2, 0, 1, number) for number in range(1, 6)]
    results = [(1, ""), Rejected("no"), (2, ""), UnavailableResult(NO_OUTCOME), Rejected("no")]
    for header, result in zip(headers, results, strict=True):
        assert table.admit(header, header.sequence, 0) is None
        table.record(header, header.sequence, 0, [result], {0: table.codec.encode(result)})
    drop(table)
    restored.load(table.export())
    assert [restored.admit(each, 10, 0) for each in headers] == [
        CachedResult(10, UnavailableResult(each))
        for each in (NO_OUTCOME, NO_ERROR, NO_RESULT, NO_OUTCOME, NO_ERROR)
    ]


@both_kinds
async def test_rejection_that_cannot_be_read_is_still_a_rejection(
    members: Members, kind: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read(*_: object) -> None:
        raise CodecError("its class has changed")

    member = await members.start(SERVING, machine=kind)
    async with member.client(kind()) as client:
        monkeypatch.setattr(ResultCodec, "read", read)
        for handle in (client, client, member.group):
            with pytest.raises(RejectionUnavailable):
                await handle.execute(kind.add(REFUSED), idempotency_key="key")


async def test_rejection_that_cannot_be_encoded_is_still_a_rejection(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    returns(ResultCodec._encode_rejection, b"").plant(monkeypatch)
    member = await members.start(SERVING, machine=PlainNames)
    async with member.client(PlainNames()) as client:
        for handle in (client, client, member.group):
            with pytest.raises(RejectionUnavailable):
                await handle.execute(Add(REFUSED), idempotency_key="key")
        with pytest.raises(BatchRejected, match="1 of 2"):
            await client.execute_many([Add("a"), Add(REFUSED)])


@pytest.mark.parametrize(
    ("second", "expected"),
    [(NO_RESULT, ResultUnavailable), (NO_ERROR, BatchRejected), (NO_OUTCOME, OutcomeUnknown)],
)
async def test_batch_without_results_is_reported_as_applied_only_if_all_of_it_was(
    second: bytes, expected: type[Exception]
) -> None:
    pending = Pending[Any]()
    resolve_batch(pending, 1, 2, [result_unavailable(2, each, ()) for each in (NO_RESULT, second)])
    assert type(pending.exception()) is expected
