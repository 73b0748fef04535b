"""The spans of calls, commands, tasks and timers, and what tracing must leave as it is."""

import asyncio
import gc
import logging
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace import Span as SdkSpan

from mosaik import CommandFailed, Rejected, blocking
from mosaik._util.spans import MAX_CONTEXT, Span
from mosaik.machines.machine.base import runner_of
from mosaik.machines.machine.replication.leader import tip, trace_rows
from mosaik.machines.machine.replication.leader.tracing import MAX_DEPTH
from mosaik.protocol.calls import tracing
from mosaik.protocol.calls.tracing import TraceTable, offers_codec
from mosaik.testing import Cluster, ClusterNode
from tests.groups.upgrades.support import on_sqlite
from tests.protocol.calls.traced_shop import (
    EXPORTER,
    Row,
    Shop,
    finished,
    new_provider,
    paths,
    span,
)
from tests.support.members import Member, Members
from tests.waiting import leave_time, until

IDS = bytes(range(1, 25)) + b"\1"
PLACE = "request > execute place > command place"
PROCESS = f"{PLACE} > send charge > process charge"
ORDER = {f"{PLACE} > price", f"{PROCESS} > bank", f"{PROCESS} > command remind > timer tick"}


@pytest.fixture(autouse=True)
def provider(monkeypatch: pytest.MonkeyPatch) -> TracerProvider:
    """The global provider can be set only once in a process."""
    EXPORTER.clear()
    provider = new_provider()
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)
    return provider


@pytest.fixture
def members(members: Members, tmp_path: Path) -> Members:
    members.defaults.update(on_sqlite(tmp_path))
    return members


def stored(member: Member) -> list[str]:
    runner = runner_of(member.machine)
    assert runner is not None
    return [name for name in runner.rows.heads if "trace" in name]


async def spans_of(node: ClusterNode) -> list[Row]:
    return [*await node.query(Shop.spans(), strong=False)]


@pytest.mark.slow
@pytest.mark.real_time
async def test_trace_spans_processes_through_kill_of_leader(tmp_path: Path) -> None:
    machine, consensus = f"{Shop.__module__}:traced_shop", {"election_timeout": 2.0}
    root = Path(__file__).parents[3]
    async with Cluster(tmp_path, machine=machine, consensus=consensus, path=[root]) as cluster:

        def request() -> None:
            client = blocking.Client(
                cluster.network,
                bootstrap=cluster.addresses,
                key=cluster.key,
                machine=Shop(),
                timeout=60,
            )
            with client, span("request"):
                client.execute(Shop.place("hangs"))
                client.query(Shop.spans())

        await cluster.leader()
        await asyncio.to_thread(request)
        async with cluster.client(machine=Shop()) as client:
            untraced = client.execute(Shop.tick())
            with span("batch"):
                await asyncio.gather(untraced, client.execute_many([Shop.tick(), Shop.tick()]))
        leader = await cluster.leader()
        rows = {*finished(), *await spans_of(leader)}
        await leader.kill()
        async with asyncio.timeout(60):
            while not any(name == "timer tick" for _, _, name in rows):
                await asyncio.sleep(0.05)
                for node in {*cluster} - {leader}:
                    rows.update(await spans_of(node))
    # On a busy machine, an election may interrupt a further run.
    others = {"request > query spans", "batch > execute tick > command tick"}
    assert paths(rows) - {PROCESS} == ORDER | others


@pytest.mark.slow
async def test_trace_of_follower_reaches_next_leader(members: Members) -> None:
    leader, *others = await members.form(3, machine=Shop)
    members.world.hub.isolate(leader.peer)
    with span("request"):  # One of the two stays a follower.
        await asyncio.gather(*(each.group.execute(Shop.tick()) for each in others))
    assert paths(finished()) == {"request > execute tick > command tick"}


@pytest.mark.slow
async def test_timer_keeps_its_trace_through_snapshot_and_restart(members: Members) -> None:
    member = await members.start(machine=Shop)
    with span("request"):
        await member.group.execute(Shop.remind(3))
    await member.group.snapshot()
    await member.restart()
    await until(lambda: member.machine.ticks)
    assert paths(finished()) == {"request > execute remind > command remind > timer tick"}
    assert not stored(member)


async def test_failed_task_keeps_its_trace_when_operator_retries(members: Members) -> None:
    member = await members.start(machine=Shop)
    with span("request"):
        await member.group.execute(Shop.place("fails"))
    while not await member.group.tasks.retry(state="failed"):
        await leave_time(0.05)
    await until(lambda: member.machine.ticks)
    assert paths(finished()) == {*ORDER, PROCESS}
    assert not stored(member)


async def test_calls_of_one_turn_keep_their_own_traces(members: Members) -> None:
    member = await members.start(machine=Shop)
    before = member.group.execute(Shop.remind(100))
    with span("request"):
        traced = member.group.execute(Shop.tick())
    await asyncio.gather(before, traced, member.group.execute(Shop.remind(100)))
    assert paths(finished()) == {"request > execute tick > command tick"}


async def test_repeat_in_another_trace_is_the_same_command(members: Members) -> None:
    member = await members.start(machine=Shop)
    for name in "first", "second":
        with span(name):
            assert (await member.group.execute(Shop.tick(), idempotency_key="k")).result == 1
    assert paths(finished()) == {"first > execute tick > command tick", "second > execute tick"}


async def test_call_without_span_is_not_traced_even_if_join_was(members: Members) -> None:
    with span("join"):
        member = await members.start(machine=Shop)
    await member.group.execute(Shop.place(""))
    assert not stored(member)
    await until(lambda: member.machine.ticks)
    assert paths(finished()) == {"join", "price", "bank"}


async def test_bug_is_error_of_span_and_rejection_is_not(members: Members) -> None:
    member = await members.start(machine=Shop)
    for error in CommandFailed, Rejected:
        with span("request"), pytest.raises(error):
            await member.group.execute(Shop.fail(error is CommandFailed))
    spans = EXPORTER.get_finished_spans()
    errors = [(it.attributes or {})["error.type"] for it in spans if not it.status.is_ok]
    assert errors == ["KeyError", "CommandFailed"]
    assert not any("private" in it.to_json() for it in spans)


async def test_log_records_of_a_command_belong_to_its_trace(
    members: Members, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, follower = await members.form(2, machine=Shop)
    traces: dict[str, int] = {}

    def emit(record: logging.LogRecord) -> None:
        if "fail" in record.getMessage():
            traces[record.name] = trace.get_current_span().get_span_context().trace_id

    monkeypatch.setattr(caplog.handler, "emit", emit)
    with span("request") as request, pytest.raises(CommandFailed):
        await follower.group.execute(Shop.fail(is_bug=True))
    assert traces == dict.fromkeys(("shop", "mosaik.groups"), request.get_span_context().trace_id)


@pytest.mark.slow
async def test_error_of_a_traced_call_that_nobody_awaits_is_reported(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.start(machine=Shop)
    report = Mock()
    monkeypatch.setattr(asyncio.get_running_loop(), "call_exception_handler", report)
    with span("request"):
        dropped = member.group.execute(Shop.fail(is_bug=False))
    await until(dropped.done)
    del dropped
    await member.group.execute(Shop.tick())
    gc.collect()
    assert Rejected in [type(it.args[0].get("exception")) for it in report.call_args_list]


@pytest.mark.slow
async def test_timer_that_sets_itself_leaves_the_trace(members: Members) -> None:
    member = await members.start(machine=Shop)
    with span("request"):
        await member.group.execute(Shop.remind(0, MAX_DEPTH + 1))
    await until(lambda: member.machine.ticks == MAX_DEPTH + 2)
    assert [it.count("timer") for it in paths(finished())] == [MAX_DEPTH]


@pytest.mark.slow
@pytest.mark.parametrize("limit", [(tip, "_ROOM", 180), (trace_rows, "MAX_TRACE_BYTES", 0)])
async def test_command_succeeds_without_room_for_its_context(
    members: Members, monkeypatch: pytest.MonkeyPatch, limit: tuple[object, str, int]
) -> None:
    member = await members.start(machine=Shop)
    monkeypatch.setattr(*limit)
    with span("request"):
        await member.group.execute(Shop.remind(100))
    assert await member.group.timers.list()
    assert not stored(member)


async def test_row_that_an_older_leader_left_is_removed(members: Members) -> None:
    member = await members.start(machine=Shop)
    with span("request"):
        await member.group.execute(Shop.remind(100))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tip, "is_tracing", Mock(return_value=False))
        await member.group.timers.cancel("reminder")
    assert stored(member)
    await member.group.execute(Shop.remind(200))
    assert not stored(member)


@pytest.mark.parametrize("hook", ["start", "end"])
async def test_sdk_that_raises_fails_nothing(
    members: Members, monkeypatch: pytest.MonkeyPatch, hook: str
) -> None:
    original = getattr(SdkSpan, hook)

    def fail(span: ReadableSpan, **options: object) -> None:
        if span.name not in ("request", "price", "bank", "execute place"):
            raise RuntimeError("broken")
        original(span, **options)

    monkeypatch.setattr(SdkSpan, hook, fail)
    member = await members.start(machine=Shop)
    with span("request"):
        assert (await member.group.execute(Shop.tick())).result == 1
        await member.group.execute(Shop.place(""))
    await until(lambda: member.machine.ticks == 2)


def test_table_ignores_invalid_offers_and_keeps_its_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    table = TraceTable()
    table.receive(b"\xc1")
    for context in IDS[:-1], bytes(25), IDS.ljust(MAX_CONTEXT + 1):
        table.receive(offers_codec.encode([((1, 1), context)]))
    assert not table.contexts
    monkeypatch.setattr(tracing, "MAX_CONTEXTS", 2)
    table.receive(offers_codec.encode([((1, each), IDS) for each in range(3)]))
    assert [*table.contexts] == [(1, 1), (1, 2)]


def test_span_drops_invalid_tracestate_silently(caplog: pytest.LogCaptureFixture) -> None:
    child = Span("child", "SERVER", {}, IDS + b"a=1,\xff=2,B=3,c=4 ,a=1,ot=th:8")
    assert child.context[25:] == b"a=1,ot=th:8"
    assert not caplog.records


@pytest.mark.slow
def test_process_without_the_api_passes_context_on() -> None:
    code = f"""
import sys, mosaik.groups.group, mosaik._util.spans as spans
assert not spans.has_span() and spans.Span("", "SERVER", {{}}, {IDS!r}).context == {IDS!r}
assert "opentelemetry" not in sys.modules
"""
    subprocess.run([sys.executable, "-c", code], check=True)
