"""The KILL and FORK rules: acknowledged writes survive the death of the process and of its children.

A worker process writes a fixed workload of numbered commits, which are called steps, and is killed.
"""

import random
import time
from collections.abc import Sequence
from itertools import chain
from pathlib import Path
from typing import Final

import msgspec

from mosaik._system.processes import Signals, send_signal
from mosaik.testing.storage.context import RuleContext, has_own_files
from mosaik.testing.storage.errors import NotApplicable, NotVerifiable, RuleViolation
from mosaik.testing.storage.harness.crash_states import crash_states, extreme_states, write_tree
from mosaik.testing.storage.harness.disk import CrashPoint, FileTree
from mosaik.testing.storage.harness.injector import KILL, Fault, faults_by_file
from mosaik.testing.storage.harness.race import declares_conditional
from mosaik.testing.storage.harness.reopen import Reopener, read_tree
from mosaik.testing.storage.harness.replay import SyscallReplay
from mosaik.testing.storage.harness.strace import (
    SYNCS,
    WRITES,
    Syscall,
    require_strace,
    trace_syscalls,
)
from mosaik.testing.storage.registry import Guarantee, rule
from mosaik.testing.storage.worker.client import WorkerProcess
from mosaik.testing.storage.workload import Observation, Workload

#: The number of steps in one cycle of the workload.
_CYCLE_LENGTH: Final = 12
#: A step that appends to one log and truncates the other.
TWO_LOG_STEP: Final = 9
#: A step for each shape of commit. A driver may open a transaction only for some statements, so one
#: atomic shape says nothing about the others.
_SHAPES: Final = {
    2: "changes only the state",
    3: "only appends",
    TWO_LOG_STEP: "truncates and appends",
    10: "only prunes",
    11: "prunes and appends",
}
#: The number of kills at random times. Without strace, many more replace the targeted kills.
_RANDOM_KILLS: Final = 5
_RANDOM_KILLS_WITHOUT_STRACE: Final = 60
_KILLS_WHILE_OPENING: Final = 6
#: More steps than a worker can write before it is killed.
_ENDLESS: Final = 1_000_000
#: The steps of a writer that may outlast its server. A conditional store loses no lock by reconnecting.
_STEPS_ACROSS_RESTART: Final = 200


def last_step(lines: Sequence[str], word: str, default: int) -> int:
    """Return the step number in the last reply that starts with `word`, or `default`."""
    numbers = [int(line.split()[1]) for line in lines if line.startswith(word)]
    return numbers[-1] if numbers else default


def expect_step(observed: Observation, minimum: int, maximum: int, when: str) -> int:
    """Assert that a store's contents are those after a commit from `minimum` to `maximum` of the workload.

    Return the number of that commit. `when` starts the failure message.
    """
    is_valid = (
        observed.outcome in {"state", "suspect"}
        and minimum <= observed.complete_step <= observed.step <= maximum
    )
    if not is_valid:
        wanted = (
            f"step {minimum}" if minimum == maximum else f"one of the steps {minimum} to {maximum}"
        )
        raise RuleViolation(f"{when}: expected {wanted}, observed {observed}")
    return observed.step


def expect_stored(
    context: RuleContext, directory: Path, minimum: int, maximum: int, when: str
) -> None:
    """Open a store in a new process, and assert that its last commit is from `minimum` to `maximum`.

    The store must then accept another commit, and keep everything through a kill.
    """
    reader = Reopener(context, directory, context.seed, maximum)
    observed = reader.reopen()
    expect_step(observed, minimum, maximum, when)
    reader.require_going_on(observed, when)


def require_poisoned(writer: WorkerProcess, seed: int, step: int) -> None:
    """Assert that a store whose commit failed acknowledges no further commit."""
    reply = writer.try_step(seed, step)
    if not reply.startswith((f"failed {step} StoragePoisoned", f"failed {step} StorageLost")):
        raise RuleViolation(
            "after a commit with an unknown outcome, the next commit should raise "
            f"StoragePoisoned or StorageLost, observed {reply}"
        )


@rule("KILL-01", Guarantee.KILL_SAFE)
def killed_while_writing(context: RuleContext) -> None:
    """After SIGKILL, all acknowledged batches are present. The commit in progress is wholly present
    or wholly absent, whether it appends, truncates, prunes or changes only the state.
    """
    _kill_at_random(context, _RANDOM_KILLS)
    try:
        _kill_at_every_call(context)
    except NotVerifiable:  # It takes many random kills to hit a short window within a commit.
        _kill_at_random(context, _RANDOM_KILLS_WITHOUT_STRACE)


def _kill_at_every_call(context: RuleContext) -> None:
    """Kill the writer at each write and each sync of each kind of commit, and check the store each time."""
    require_strace()
    directory = context.make_fast_directory("sweep")
    unreached = set(_SHAPES)
    for step, before, calls in _trace_shapes(context, directory):
        for kill in chain(*faults_by_file(calls, (*WRITES, *SYNCS), directory, KILL)):
            write_tree(before, directory)
            writer = context.start_worker()
            kill.attach(writer)
            writer.open(directory)
            with kill.armed(directory):
                writer.send("run", context.seed, step, 1)
                replies = writer.drain()
            writer.close()
            when = f"killed at {kill.hit or 'the end'} during a commit that {_SHAPES[step]}"
            expect_stored(context, directory, last_step(replies, "ack", step - 1), step, when)
            if kill.hit:
                unreached.discard(step)
    if unreached:
        raise NotVerifiable("a commit makes no call at which it could be killed")


def _trace_shapes(
    context: RuleContext, directory: Path
) -> list[tuple[int, FileTree, Sequence[Syscall]]]:
    """Trace one commit of each kind, such as an append or a prune, each in a new process.

    Return each commit's number in the workload, the store's files before it, and its system calls.
    """
    traces: list[tuple[int, FileTree, Sequence[Syscall]]] = []
    writer = context.open_in_worker(directory)
    context.require_files(directory, NotVerifiable)
    for step in range(1, max(_SHAPES) + 1):
        if step not in _SHAPES:
            writer.run(context.seed, step, 1)
            continue
        writer.call("idle")  # Write the watermark, so that a truncation has to lower it.
        writer.close()
        before = read_tree(directory)
        writer = context.open_in_worker(directory)
        with trace_syscalls(writer, content=False) as calls:
            writer.run(context.seed, step, 1)
        traces.append((step, before, calls))
    writer.close()
    return traces


def _kill_at_random(context: RuleContext, rounds: int) -> None:
    """Kill the writer after each kind of batch, and then `rounds` times during a commit."""
    rng = random.Random(f"{context.seed} ")
    directory = context.make_fast_directory("kill")
    seed = context.seed
    workload = Workload(seed)
    store_ids: tuple[str, ...] = ()
    minimum = maximum = 0
    for number in range(_CYCLE_LENGTH + rounds):
        # Each worker reads what the previous one left, continues writing, and is killed in turn.
        worker = context.start_worker()
        observed = worker.read(seed, maximum, directory)
        step = expect_step(
            observed, minimum, maximum, f"killed after step {minimum} was acknowledged"
        )
        if store_ids and observed.store_ids != store_ids:
            raise RuleViolation("the store ids changed after a kill, as if the logs were new")
        store_ids = observed.store_ids
        worker.open(directory)
        if number < _CYCLE_LENGTH:  # First, kill after each kind of batch.
            worker.run(seed, step + 1, 1)
            minimum = maximum = step + 1
            worker.close()
            continue
        two_log_steps = [
            n for n in range(step + 2, step + 2 + _CYCLE_LENGTH) if len(workload.step(n)) > 1
        ]
        last, started = rng.choice(two_log_steps), time.monotonic()
        worker.send("run", seed, step + 1, _ENDLESS)  # Then kill during a commit to two logs.
        replies = worker.receive_until(f"begin {last}", "ran", "untyped")
        # The commit has begun and sends nothing until it ends. Wait a random part of its duration.
        time.sleep(rng.random() * (time.monotonic() - started) / (last - step))
        worker.kill()
        # Replies that were sent before the kill count, even if they had not been received.
        replies += worker.drain()
        if failed := [line for line in replies if line.startswith(("failed", "untyped"))]:
            raise RuleViolation(f"a commit failed before the kill: {failed[0]}")
        minimum, maximum = last_step(replies, "ack", step), last_step(replies, "begin", step)
    expect_stored(
        context, directory, minimum, maximum, f"killed after step {minimum} was acknowledged"
    )


@rule("KILL-02", Guarantee.KILL_SAFE)
def killed_while_opening(context: RuleContext) -> None:
    """Killing a process while it opens or creates a store loses no data, and the store can be
    opened again.
    """
    directory, seed, steps = context.make_fast_directory("open"), context.seed, 24
    writer = context.start_worker()
    started = time.monotonic()
    writer.open(directory)
    open_seconds = time.monotonic() - started
    writer.run(seed, 1, steps)
    writer.kill()
    for number in range(_KILLS_WHILE_OPENING):
        seconds = open_seconds * number / _KILLS_WHILE_OPENING
        _kill_while_opening(context, directory, seconds)
        expect_stored(context, directory, steps, steps, "killed while opening the store")
        new = context.make_fast_directory("make")
        _kill_while_opening(context, new, seconds)
        expect_stored(context, new, 0, 0, "killed while creating the store")


def _kill_while_opening(context: RuleContext, directory: Path, seconds: float) -> None:
    opener = context.start_worker()
    opener.send("open", *opener.place(directory))
    opener.wait_readable(seconds)
    opener.close()


@rule("KILL-03", Guarantee.POWER_SAFE)
def power_loss_after_kill(context: RuleContext) -> None:
    """Whatever a store serves or acknowledges after recovering from a kill also survives a later
    power failure.
    """
    writer, directory, _ = prepare_writer(context)
    with trace_syscalls(writer, content=False) as calls:
        writer.run(context.seed, TWO_LOG_STEP, 1)
    writer.close()
    kills = chain(*faults_by_file(calls, SYNCS, directory, KILL))
    killed = [_kill_read_lose_power(context, kill) for kill in kills]
    if not any(killed):
        raise NotVerifiable("a commit makes no sync at which it could be killed")


def prepare_writer(
    context: RuleContext, error: type[NotVerifiable] = NotVerifiable, fault: Fault | None = None
) -> tuple[WorkerProcess, Path, Sequence[Syscall]]:
    """Start a worker on a new store, and make the workload's commits before the one that a rule tests.

    Return the worker, the store's directory and the traced system calls. Raise `error` if the store has no
    local files. `fault` is attached to the worker, but cannot trigger until the caller arms it.
    """
    directory = context.make_fast_directory("read")
    writer = context.start_worker()
    if fault is not None:
        fault.attach(writer)
    with trace_syscalls(writer) as calls:
        writer.open(directory)
        context.require_files(directory, error)
        writer.run(context.seed, 1, TWO_LOG_STEP - 1)
        writer.call("idle")  # Write the watermark, so that the truncation has to lower it.
    return writer, directory, calls


def _kill_read_lose_power(context: RuleContext, kill: Fault) -> bool:
    """Kill a writer at a sync, read and commit in a new process, and then simulate power failures.

    What the new process served and acknowledged must survive them. Return True if the kill was triggered.
    """
    writer, directory, calls = prepare_writer(context, fault=kill)
    seed, steps = context.seed, TWO_LOG_STEP
    with trace_syscalls(writer) as last_calls, kill.armed(directory):
        writer.send("run", seed, steps, 1)
        replies = writer.drain()
        # Kill it before strace detaches, which it cannot do while threads are exiting.
        writer.kill()
    reader = context.start_worker()
    with trace_syscalls(reader) as reading:
        observed = reader.read(seed, steps, directory)
    expect_step(observed, last_step(replies, "ack", steps - 1), steps, "killed before a sync")
    with trace_syscalls(reader) as writing:
        reader.open(directory)
        reader.run(seed, observed.step + 1, 1)
        reader.kill()
    replay = SyscallReplay(directory).add_process(calls).add_calls(last_calls).add_process(reading)
    read = replay.disk.add_crash_point("the first call after the store was read")
    written = replay.add_calls(writing).disk.add_crash_point("the first call after the next commit")
    _check_power_loss(context, directory, read, observed, f"the store then served {observed}")
    continued = msgspec.structs.replace(observed, step=observed.step + 1)
    _check_power_loss(
        context, directory, written, continued, f"step {continued.step} was then acknowledged"
    )
    return f"ack {steps}" not in replies


def _check_power_loss(
    context: RuleContext, directory: Path, point: CrashPoint, observed: Observation, situation: str
) -> None:
    """Simulate power failures at `point`, and check that the store still holds what `observed` shows."""
    reopener = Reopener(context, directory, context.seed, observed.step)
    rng = random.Random(context.seed)
    states = list(crash_states([point], rng))
    for crash in [*extreme_states([point]), *rng.sample(states, min(len(states), 10))]:
        second = reopener.observe(crash.tree)
        if not second.has_state_of(observed):
            raise RuleViolation(
                f"a process was killed before a sync; {situation}; but after a power "
                f"failure, observed {second} ({crash})"
            )
    reopener.close()


@rule("KILL-04", Guarantee.KILL_SAFE)
def killed_server(context: RuleContext) -> None:
    """If the server that holds the data is killed, all acknowledged batches survive, and the store
    that lost its connection acknowledges nothing more. A `conditional` store may reconnect.
    """
    seed, step = context.seed, 0
    steps = _STEPS_ACROSS_RESTART if declares_conditional(context) else _ENDLESS
    for _ in range(2):
        writer = context.open_in_worker(context.directory)
        if has_own_files(context.backend, context.directory) and not context.backend.server:
            raise NotApplicable("the store has local files and no server")
        writer.send("run", seed, step + 1, steps)
        replies = writer.receive_until(f"ack {step + 10}", "failed")
        if replies[-1].startswith("failed"):
            raise RuleViolation(f"a commit failed before the kill: {replies[-1]}")
        for pid in writer.server_pids():
            send_signal(pid, Signals.SIGKILL)
        if not (context.backend.server or context.backend.kill_server()):
            raise NotVerifiable(
                "the kit cannot kill the server; pass --server or --postgres, or use "
                "BackendOnServer or BackendInContainer"
            )
        replies += writer.receive_until("ran")
        minimum, maximum = last_step(replies, "ack", step), last_step(replies, "begin", step)
        if "untyped" in replies[-2]:
            raise RuleViolation(
                "after the server was killed, a commit should raise a StorageError, "
                f"observed {replies[-2]}"
            )
        if replies[-2].startswith(f"failed {maximum} StorageUnavailable"):
            maximum = minimum  # A read before the commit failed, so nothing was written.
        elif replies[-2].startswith("failed"):
            require_poisoned(writer, seed, maximum)
        writer.close()
        reader = context.start_worker()
        observed = reader.read(seed, maximum, context.directory)
        reader.call("close")
        step = expect_step(
            observed, minimum, maximum, f"the server was killed after step {minimum}"
        )


@rule("FORK-01", Guarantee.KILL_SAFE)
def child_exits(context: RuleContext) -> None:
    """A forked child can exit through normal interpreter shutdown without hanging or changing the
    parent's store. All acknowledged batches survive a later SIGKILL of the parent.
    """
    directory, seed, steps = context.make_fast_directory("fork"), context.seed, 8
    writer = context.open_in_worker(directory)
    writer.run(seed, 1, steps)
    writer.call("fork")
    writer.run(seed, steps + 1, steps)
    if (reply := writer.call("leave")) != "left 0":
        raise RuleViolation(
            f"a forked child should exit with status 0, but it exited with {reply.split()[1]}"
            f"{writer.last_stack()}"
        )
    writer.run(seed, 2 * steps + 1, steps)
    writer.kill()
    when = "after a forked child exited and its parent was killed"
    expect_stored(context, directory, 3 * steps, 3 * steps, when)
