"""KILL: what was acknowledged outlives the process, however it ends."""

from __future__ import annotations

import random
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from mosaik.errors import ConfigError
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotApplicable, NotVerifiable, RuleViolation
from mosaik.testing.storage.harness.crash_states import crash_states, extreme_states, write_tree
from mosaik.testing.storage.harness.disk import CrashPoint
from mosaik.testing.storage.harness.reopen import Reopener, read_tree
from mosaik.testing.storage.harness.replay import SyscallReplay
from mosaik.testing.storage.harness.strace import (
    SYNCS,
    WRITES,
    Syscall,
    call_numbers,
    require_strace,
    trace_syscalls,
)
from mosaik.testing.storage.rule import Guarantee, rule
from mosaik.testing.storage.worker.client import WorkerProcess
from mosaik.testing.storage.workload import Observation, Workload

__all__ = ["expect_step", "last_step", "require_poisoned"]

#: Steps of a history after which it begins anew with batches of the same kinds.
_CYCLE_LENGTH: Final = 12
#: A step that appends to one log, and truncates the other.
_TWO_LOG_STEP: Final = 9
#: Kills in the middle of writing, and how many where no call can be chosen for them.
_RANDOM_KILLS: Final = 5
_RANDOM_KILLS_WITHOUT_STRACE: Final = 60
_KILLS_WHILE_OPENING: Final = 6
#: More steps than a process writes before it is killed.
_ENDLESS: Final = 1_000_000


def last_step(lines: Sequence[str], word: str, default: int) -> int:
    """The number of the last line that begins with a word."""
    numbers = [int(line.split()[1]) for line in lines if line.startswith(word)]
    return numbers[-1] if numbers else default


def expect_step(observed: Observation, minimum: int, maximum: int, when: str) -> int:
    """The step that was found.

    Raises:
        Broken: it is none from ``least`` to ``most``.
    """
    is_valid = (
        observed.outcome in {"state", "suspect"}
        and minimum <= observed.complete_step <= observed.step <= maximum
    )
    if not is_valid:
        wanted = (
            f"step {minimum}" if minimum == maximum else f"one of the steps {minimum} to {maximum}"
        )
        raise RuleViolation(f"{when}: {wanted} should be there, and the store gives: {observed}")
    return observed.step


def require_poisoned(writer: WorkerProcess, seed: int, step: int) -> None:
    """A commit has failed; this opening may acknowledge nothing more."""
    writer.send("run", seed, step, 1)
    reply = writer.receive_until("ran")
    if not reply[-2].startswith((f"failed {step} StoragePoisoned", f"failed {step} StorageLost")):
        raise RuleViolation(
            f"a commit had failed with its outcome unknown, and the next one: {reply[-2]}"
        )


@rule(
    "KILL-01",
    "After a SIGKILL all acknowledged batches are there, and at most the one that was under way, whole.",
    Guarantee.KILL_SAFE,
)
def killed_while_writing(context: RuleContext) -> None:
    _kill_at_random(context, _RANDOM_KILLS)
    try:
        _kill_at_every_call(context)
    except NotVerifiable:  # then it takes many more to meet what a commit leaves for a moment only
        _kill_at_random(context, _RANDOM_KILLS_WITHOUT_STRACE)


def _kill_at_every_call(context: RuleContext) -> None:
    """Kills at each write and each sync of a commit for two logs.

    Raises:
        NotAttested: there is no tracer, or there are no files, or no such calls.
    """
    require_strace()
    directory, seed = context.make_fast_directory("call"), context.seed
    url = context.backend.url(directory)
    writer = context.start_worker()
    writer.call("open", url, str(directory))
    writer.run(seed, 1, _TWO_LOG_STEP - 1)
    writer.call("idle")  # so that the truncation has a mark to lower
    writer.kill()
    if not context.backend.files(directory):
        raise NotVerifiable(
            "the store keeps no files here that could be as they were for each kill"
        )
    before = read_tree(directory)

    def commit(*inject: str) -> tuple[Sequence[Syscall], Sequence[str]]:
        write_tree(before, directory)
        worker = context.start_worker()
        worker.call("open", url, str(directory))
        with trace_syscalls(worker, *inject, content=False) as calls:
            worker.send("run", seed, _TWO_LOG_STEP, 1)
            reply = worker.drain()
            worker.kill()  # before the tracer is told to leave, which it cannot while threads die
        worker.close()
        return calls, reply

    calls, _ = commit()
    killed = False
    for (name, path), numbers in call_numbers(calls, (*WRITES, *SYNCS), directory).items():
        for when in numbers:
            _, reply = commit(f"{name}:signal=KILL:when={when}")
            killed = killed or "ran" not in reply
            reader = context.start_worker()
            observed = reader.read(seed, _TWO_LOG_STEP, url, directory)
            reader.close()
            at = f"killed at {name}({Path(path).name}), in the middle of a batch for two logs"
            expect_step(observed, last_step(reply, "ack", _TWO_LOG_STEP - 1), _TWO_LOG_STEP, at)
    if not killed:
        raise NotVerifiable("a commit makes no call at which it could be killed")


def _kill_at_random(context: RuleContext, rounds: int, query: str = "") -> None:
    """Kills after a batch of each kind, and then in the middle of many."""
    rng = random.Random(f"{context.seed} {query}")
    directory = context.make_fast_directory("kill")
    url, seed = context.backend.url(directory, query), context.seed
    workload = Workload(seed)
    store_ids: tuple[str, ...] = ()
    minimum = maximum = 0
    for number in range(_CYCLE_LENGTH + rounds):
        # Who reads what the last one left goes on writing, and is killed in turn.
        worker = context.start_worker()
        observed = worker.read(seed, maximum, url, directory)
        step = expect_step(
            observed, minimum, maximum, f"killed after step {minimum} was acknowledged"
        )
        if store_ids and observed.store_ids != store_ids:
            raise RuleViolation("after a kill the logs have other store ids, as if they were new")
        store_ids = observed.store_ids
        worker.call("open", url, str(directory))
        if number < _CYCLE_LENGTH:  # after a batch of each kind …
            worker.run(seed, step + 1, 1)
            minimum = maximum = step + 1
            worker.close()
            continue
        both = [n for n in range(step + 2, step + 2 + _CYCLE_LENGTH) if len(workload.step(n)) > 1]
        last, started = rng.choice(both), time.monotonic()
        worker.send("run", seed, step + 1, _ENDLESS)  # … and in the middle of one for two logs
        reply = worker.receive_until(f"begin {last}", "ran", "untyped")
        # It has begun, and says nothing before its end: any moment of it is as good.
        time.sleep(rng.random() * (time.monotonic() - started) / (last - step))
        worker.kill()
        reply += worker.drain()  # what it said before it died counts, read or not
        if failed := [line for line in reply if line.startswith(("failed", "untyped"))]:
            raise RuleViolation(f"in the middle of many batches: {failed[0]}")
        minimum, maximum = last_step(reply, "ack", step), last_step(reply, "begin", step)
    observed = context.start_worker().read(seed, maximum, url, directory)
    expect_step(observed, minimum, maximum, f"killed after step {minimum} was acknowledged")


@rule(
    "KILL-02",
    "A process killed while it opens or makes a store leaves it as it was, and it opens again.",
    Guarantee.KILL_SAFE,
)
def killed_while_opening(context: RuleContext) -> None:
    directory, seed, steps = context.make_fast_directory("open"), context.seed, 24
    url = context.backend.url(directory)
    writer = context.start_worker()
    started = time.monotonic()
    writer.call("open", url, str(directory))
    took = time.monotonic() - started
    writer.run(seed, 1, steps)
    writer.kill()
    for number in range(_KILLS_WHILE_OPENING):
        _kill_while_opening(context, url, directory, took * number / _KILLS_WHILE_OPENING)
        reader = context.start_worker()
        observed = reader.read(seed, steps, url, directory)
        reader.close()
        expect_step(observed, steps, steps, "killed while it opened the store")
        new = context.make_fast_directory("make")
        _kill_while_opening(
            context, context.backend.url(new), new, took * number / _KILLS_WHILE_OPENING
        )
        reader = context.start_worker()
        observed = reader.read(seed, 0, context.backend.url(new), new)
        reader.close()
        expect_step(observed, 0, 0, "killed while it made the store")


def _kill_while_opening(context: RuleContext, url: str, directory: Path, seconds: float) -> None:
    opener = context.start_worker()
    opener.send("open", url, str(directory))
    opener.wait_readable(seconds)
    opener.kill()
    opener.close()


@rule(
    "KILL-03",
    "What a store shows after a kill, and acknowledges then, is still there when the power fails, too.",
    Guarantee.POWER_SAFE,
)
def nothing_read_is_gone(context: RuleContext) -> None:
    writer, directory, _ = _prepare_writer(context)
    with trace_syscalls(writer, content=False) as calls:
        writer.run(context.seed, _TWO_LOG_STEP, 1)
    writer.close()
    syncs = [
        (name, when)
        for (name, _), numbers in call_numbers(calls, SYNCS, directory).items()
        for when in numbers
    ]
    killed = [_kill_read_lose_power(context, f"{name}:signal=KILL:when={n}") for name, n in syncs]
    if not any(killed):
        raise NotVerifiable("a commit makes no sync at which it could be killed")


def _prepare_writer(context: RuleContext) -> tuple[WorkerProcess, Path, Sequence[Syscall]]:
    """A process that has written all steps before the one for two logs, where, and by which calls."""
    directory = context.make_fast_directory("read")
    writer = context.start_worker()
    with trace_syscalls(writer) as calls:
        writer.call("open", context.backend.url(directory), str(directory))
        if not context.backend.files(directory):
            raise NotVerifiable("the store keeps no files here whose loss could be tried")
        writer.run(context.seed, 1, _TWO_LOG_STEP - 1)
        writer.call("idle")
    return writer, directory, calls


def _kill_read_lose_power(context: RuleContext, kill: str) -> bool:
    """Kills a process when it is about to make something durable: a written batch, or what comes before it.
    The next one reads, and goes on with that batch if it is not there. Answers whether there was a kill."""
    writer, directory, calls = _prepare_writer(context)
    seed, steps, url = context.seed, _TWO_LOG_STEP, context.backend.url(directory)
    with trace_syscalls(writer, kill) as last_calls:
        writer.send("run", seed, steps, 1)
        reply = writer.drain()
        writer.kill()
    reader = context.start_worker()
    with trace_syscalls(reader) as reading:
        observed = reader.read(seed, steps, url, directory)
    expect_step(observed, last_step(reply, "ack", steps - 1), steps, "killed before a sync")
    with trace_syscalls(reader) as writing:
        reader.call("open", url, str(directory))
        reader.run(seed, observed.step + 1, 1)
        reader.kill()
    replay = SyscallReplay(directory).add_process(calls).add_calls(last_calls).add_process(reading)
    read = replay.disk.add_crash_point("anything after the store was read")
    written = replay.add_calls(writing).disk.add_crash_point("anything after the next batch")
    _check_power_loss(context, directory, read, observed, f"the store then gave: {observed}")
    continued = msgspec.structs.replace(observed, step=observed.step + 1)
    _check_power_loss(
        context, directory, written, continued, f"step {continued.step} was acknowledged then"
    )
    return "ran" not in reply


def _check_power_loss(
    context: RuleContext, directory: Path, point: CrashPoint, observed: Observation, situation: str
) -> None:
    """What was found at that moment is found on every disk that it may leave."""
    reopener = Reopener(context, directory, context.seed, observed.step)
    rng = random.Random(context.seed)
    states = list(crash_states([point], rng))
    for crash in [*extreme_states([point]), *rng.sample(states, min(len(states), 10))]:
        second = reopener.observe(crash.tree)
        if (second.outcome, second.step, second.store_ids) != (
            observed.outcome,
            observed.step,
            observed.store_ids,
        ):
            raise RuleViolation(
                f"a process was killed before a sync; {situation}; after the power failed, too, it gives: {second} "
                f"({crash})"
            )
    reopener.close()


@rule(
    "KILL-04",
    "When the server that holds the data is killed, all acknowledged batches are there afterwards, and "
    "the opening that lost it acknowledges nothing more.",
    Guarantee.KILL_SAFE,
)
def killed_server(context: RuleContext) -> None:
    seed, step = context.seed, 0
    url = context.backend.url(context.directory)
    for _ in range(2):
        writer = context.start_worker()
        writer.call("open", url, str(context.directory))
        if context.backend.files(context.directory):
            raise NotApplicable("the data is in files, and held by no server that could be killed")
        writer.send("run", seed, step + 1, _ENDLESS)
        reply = [writer.receive() for _ in range(20)]
        if not context.backend.kill_server():
            raise NotVerifiable("nobody has told the kit how to kill what holds the data")
        reply += writer.receive_until("ran", timeout=60)
        minimum, maximum = last_step(reply, "ack", step), last_step(reply, "begin", step)
        if "untyped" in reply[-2]:
            raise RuleViolation(
                f"the server was killed, and a commit ended without a typed error: {reply[-2]}"
            )
        require_poisoned(writer, seed, maximum)
        writer.close()
        reader = context.start_worker()
        observed = reader.read(seed, maximum, url, context.directory)
        reader.call("close")
        step = expect_step(
            observed, minimum, maximum, f"the server was killed after step {minimum}"
        )


@rule(
    "KILL-05",
    "With sync=os a kill takes as little as without it, where a store has that option.",
    Guarantee.KILL_SAFE,
)
def killed_while_writing_unsynced(context: RuleContext) -> None:
    directory = context.make_fast_directory("os")
    try:
        context.backend.open(directory, query="sync=os").close()
    except ConfigError as error:
        raise NotApplicable(f"the store has no such option: {error}") from error
    _kill_at_random(context, _RANDOM_KILLS, "sync=os")
