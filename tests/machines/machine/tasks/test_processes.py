"""Tasks with ``process=True``."""

import asyncio
import os
import sys
from datetime import date
from decimal import Decimal
from pathlib import Path
from typing import Final

import pytest
import pytest_asyncio
from opentelemetry import trace

from mosaik import ConsensusConfig, Retry
from mosaik._util.application import files_of_children
from mosaik.errors import CodecError, ConfigError
from mosaik.testing import MachineHarness
from tests.machines.machine.tasks import studio
from tests.machines.machine.tasks.studio import Clerk, Invoice, NightlyStudio, Studio
from tests.platforms import needs_posix
from tests.process_table import running
from tests.support.members import AnyGroup, Members, Settings
from tests.waiting import until

pytestmark = pytest.mark.real_time


@pytest.fixture
def members(members: Members) -> Members:
    members.defaults = Settings(network={"name": "studio"}, machine=Studio)
    return members


INVOICE: Final = Invoice(date(2026, 1, 2), Decimal("1.50"), {"paid"})


@pytest_asyncio.fixture
async def group(members: Members) -> AnyGroup:
    config = ConsensusConfig(
        bootstrap_expect=1,
        bootstrap_delay=0,
        forward_timeout=60,
        query_timeout=60,
        task_grace_period=0,
    )
    return (await members.start(directory=None, storage=None, consensus=config)).group


async def notes_when_done(group: AnyGroup) -> list[str]:
    while tasks := await group.tasks.list():
        assert not tasks[0].error, tasks[0].error_frames
        await asyncio.sleep(0.05)
    return await group.query(Studio.noted())


async def hanging_processes(path: Path) -> set[int]:
    await until(path.exists, 60)
    pids = {*map(int, path.read_text().split())}
    assert len(running(pids)) == 2
    return pids


@needs_posix("ps")
def test_harness_runs_calls_in_one_child_and_ends_it() -> None:
    harness = MachineHarness(Studio)
    harness.execute(Studio.bill(INVOICE))
    harness.execute(Studio.bill(INVOICE))
    assert harness.run_tasks() == 2
    first, second = map(int, harness.query(Studio.noted()))
    assert first == second != os.getpid()
    assert not running({first})
    assert studio.__file__ in files_of_children


@pytest.mark.slow
def test_child_knows_its_instant_asks_for_a_delay_and_crashes_into_on_failure() -> None:
    harness = MachineHarness(NightlyStudio)
    harness.advance(harness.tasks.list()[0].delay)
    with pytest.raises(Retry):
        harness.run_tasks()
    assert harness.tasks.list()[0].delay == 77
    harness.advance(77)
    with pytest.raises(ChildProcessError):
        harness.run_tasks()
    instant, error = harness.query(Studio.noted())
    assert instant == "03:00 Europe/Berlin"
    assert error.startswith("ChildProcessError")
    assert "may have" in error


@pytest.mark.slow
def test_calls_of_a_child_get_the_checks_and_the_errors_of_a_client() -> None:
    harness = MachineHarness(Clerk)
    harness.execute(Clerk.start())
    with pytest.raises(CodecError, match=r"cannot return .* more than 100,000 values"):
        harness.run_tasks()
    assert harness.query(Clerk.noted()) == [
        "CodecError",
        "FrameTooLarge",
        "CodecError",
        "FrameTooLarge",
        "InvalidIdempotencyKey",
        "Short by 3",
    ]


def test_machine_that_a_child_cannot_import_is_refused() -> None:
    class Inner(Studio):
        pass

    harness = MachineHarness(Inner)
    harness.execute(Studio.bill(INVOICE))
    with pytest.raises(ConfigError, match="top level"):
        harness.run_tasks()


@pytest.mark.slow
async def test_crash_and_errors_fail_only_their_own_runs(group: AnyGroup) -> None:
    for what in ("crash", "raise", "reject", "text"):
        await group.execute(Studio.order(what))
    while not all(each.error for each in await group.tasks.list()):
        await asyncio.sleep(0.05)
    tasks = await group.tasks.list()
    assert [(it.state, it.error.partition(":")[0], it.lost_runs) for it in tasks] == [
        ("scheduled", "ChildProcessError", 0),
        ("scheduled", "HttpError", 0),
        ("failed", "Rejected", 0),
        ("failed", "CodecError", 0),
    ]
    assert "exited with status 3" in tasks[0].error
    assert 'raise HttpError(503, "bank")' in tasks[1].error_frames


@pytest.mark.slow
@needs_posix("ps")
async def test_child_continues_the_trace_and_ends_with_its_group(group: AnyGroup) -> None:
    context = trace.SpanContext(7, 8, is_remote=False, trace_flags=trace.TraceFlags(1))
    with trace.use_span(trace.NonRecordingSpan(context)):
        await group.execute(Studio.order("trace"))
    assert (await notes_when_done(group))[0].startswith(f"{7:032x}")
    await group.execute(Studio.bill(INVOICE))
    pid = int((await notes_when_done(group))[1])
    assert running({pid})
    await group.close()
    await until(lambda: not running({pid}))


@pytest.mark.slow
async def test_child_purges_the_group(members: Members) -> None:
    config = ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0, forward_timeout=60)
    group = (await members.start(consensus=config)).group
    await group.execute(Studio.order("purge"))
    assert await notes_when_done(group) == ["purged on 1 member"]


@pytest.mark.slow
async def test_timeout_frees_the_only_slot_for_the_retry(group: AnyGroup) -> None:
    await group.execute(Studio.order("overrun"))
    while not (failed := await group.tasks.list(state="failed")):
        await asyncio.sleep(0.05)
    assert (failed[0].runs, failed[0].error[:12]) == (2, "TimeoutError")


@pytest.mark.slow
@needs_posix("ps")
async def test_cancellation_kills_the_child_and_what_it_started(
    group: AnyGroup, tmp_path: Path
) -> None:
    added = await group.execute(Studio.start_hanging(f"{tmp_path}/pids"))
    pids = await hanging_processes(tmp_path / "pids")
    await group.tasks.cancel(id=added.result)
    await until(lambda: not running(pids))


PROGRAM: Final = """
import sys, time
from mosaik import ConsensusConfig, GroupKey
from mosaik.blocking import Network
from tests.machines.machine.tasks.studio import Studio

class Own(Studio):
    pass

if __name__ == "__main__":
    with Network("studio") as network:
        config = ConsensusConfig(
            bootstrap_expect=1, bootstrap_delay=0, forward_timeout=60, query_timeout=60
        )
        builder = network.groups().with_key(GroupKey.generate()).with_consensus_config(config)
        with builder.with_state_machine(Own()).join() as group:
            group.execute(Own.note("online"))
            assert group.tasks.pause("hang")
            group.execute(Own.start_hanging(f"{sys.argv[1]}.never"))
            assert group.tasks.cancel(function="hang") == 1
            assert group.tasks.resume("hang")
            group.execute(Own.start_hanging(sys.argv[1]))
            time.sleep(300)
"""


@pytest.mark.slow
@needs_posix("ps")
async def test_kill_of_a_blocking_script_ends_its_children(tmp_path: Path) -> None:
    (tmp_path / "main.py").write_text(PROGRAM)
    environ = os.environ | {"PYTHONPATH": str(Path(__file__).parents[4])}
    node = await asyncio.create_subprocess_exec(
        sys.executable, tmp_path / "main.py", tmp_path / "pids", env=environ
    )
    try:
        pids = await hanging_processes(tmp_path / "pids")
    finally:
        node.kill()
        await node.wait()
    await until(lambda: not running(pids))
