"""The kit's worker processes, system call injection, and workload."""

import signal
from collections.abc import Iterator
from itertools import pairwise

import pytest

from mosaik.testing.storage import BackendUnderTest, RuleViolation
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotVerifiable
from mosaik.testing.storage.harness.injector import Fault
from mosaik.testing.storage.harness.strace import require_strace, trace_syscalls
from mosaik.testing.storage.worker.client import WorkerDied, WorkerTimeout
from mosaik.testing.storage.workload import LOG_NAMES, Workload
from tests.storage.durability.strace import sync_of

BACKEND = BackendUnderTest("memory://")


@pytest.fixture
def context() -> Iterator[RuleContext]:
    with RuleContext(BACKEND) as context:
        yield context


def test_replies_sent_before_kill_can_be_received(context: RuleContext) -> None:
    worker = context.start_worker()
    worker.call("open", "memory://", str(context.directory))
    worker.send("run", 0, 1, 3)
    assert worker.receive() == "begin 1"
    worker.receive_until("ran")
    worker.send("run", 0, 4, 2)
    worker.wait_readable(10)
    worker.kill()
    assert worker.status == -signal.SIGKILL
    assert worker.drain()[0] == "begin 4"
    assert worker.receive() == ""


def test_drain_stops_at_end_of_run_for_live_worker(context: RuleContext) -> None:
    worker = context.start_worker()
    worker.call("open", "memory://", str(context.directory))
    worker.send("run", 0, 1, 1)
    assert worker.drain() == ["begin 1", "ack 1", "ran"]
    assert worker.call("idle") == "idle"


def test_worker_reports_errors_and_raises_worker_died_after_exit(context: RuleContext) -> None:
    worker = context.start_worker()
    worker.send("open")  # Missing arguments cause an error reply, not an exit.
    assert worker.receive_until("untyped")[-1].startswith("untyped TypeError")
    worker.call("traceable")
    with pytest.raises(RuleViolation, match="untyped"):
        worker.call("idle")
    worker.kill()
    with pytest.raises(WorkerDied, match="SIGKILL") as caught:
        worker.request("idle")
    assert caught.value.status == -signal.SIGKILL


def test_silent_worker_is_killed_after_timeout(context: RuleContext) -> None:
    worker = context.start_worker()
    with pytest.raises(WorkerTimeout):
        worker.receive(0.01)
    assert worker.status == -signal.SIGKILL


@pytest.mark.slow
def test_fault_fails_exactly_one_traced_call(context: RuleContext) -> None:
    try:
        require_strace()
    except NotVerifiable as reason:
        pytest.skip(str(reason))
    with RuleContext(BackendUnderTest("sqlite://{dir}/store.db")) as sqlite_context:
        worker, directory = (
            sqlite_context.start_worker(),
            sqlite_context.make_fast_directory("traced"),
        )
        fault = Fault(sync_of("sqlite"), 1, "EIO")
        fault.attach(worker)
        worker.call("open", sqlite_context.backend.url(directory), str(directory))
        with trace_syscalls(worker) as calls, fault.armed(directory):
            worker.send("run", 0, 1, 1)
            assert worker.receive_until("ran")[-2].startswith("failed 1 StoragePoisoned")
        syncs = [call for call in calls if call.name == sync_of("sqlite")]
        assert (str(syncs[0]), syncs[0].result) == (fault.hit, -1)
        assert all(call.result == 0 for call in syncs[1:])
        assert "failed 1 StoragePoisoned" in " ".join(call.reply for call in calls)


def test_workload_is_deterministic_per_seed() -> None:
    one, other = Workload(7), Workload(7)
    assert [one.state(step) for step in range(40)] == [other.state(step) for step in range(40)]
    assert one.state(40) != Workload(8).state(40)


def test_workload_cycle_covers_every_kind_of_batch() -> None:
    workload = Workload(0)
    steps = [workload.step(number) for number in range(1, 13)]
    specs = [spec for step in steps for spec in step.values()]
    assert any(spec.vote and not spec.entries for spec in specs)
    assert any(spec.vote and spec.truncate_from and spec.entries for spec in specs)
    assert any(spec.truncate_from and not spec.entries for spec in specs)
    assert any(spec.prune_to for spec in specs)
    assert any(len(step) == len(LOG_NAMES) for step in steps)
    states = [workload.state(number) for number in range(13)]
    assert all(before != after for before, after in pairwise(states))


@pytest.mark.slow
def test_every_workload_step_changes_state() -> None:
    """A store may skip the write and the sync for a step that changes nothing."""
    for seed in range(60):
        states = [Workload(seed).state(step) for step in range(25)]
        assert all(before != after for before, after in pairwise(states))


def test_long_workload_has_over_thousand_entries() -> None:
    assert sum(len(view.entries) for view in Workload("long 0").state(32)) > 1000
