"""Commits that meet an error of the system: prepared, struck, and looked at if the power then fails.

Engines put off some of their work until there is enough of it, such as writing a log back into a database. To
strike that, the commit comes behind a large one. Whichever of the two did it, a store that heard of the error
has to say so by the end of the second.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotApplicable, NotVerifiable, RuleViolation
from mosaik.testing.storage.harness.crash_states import crash_states, extreme_states, sample_states
from mosaik.testing.storage.harness.disk import CrashPoint
from mosaik.testing.storage.harness.reopen import Reopener
from mosaik.testing.storage.harness.replay import SyscallReplay
from mosaik.testing.storage.harness.strace import (
    SYNCS,
    WRITES,
    Syscall,
    call_numbers,
    synchronous_descriptors,
    trace_syscalls,
)
from mosaik.testing.storage.rulebook.kill import expect_step, last_step
from mosaik.testing.storage.worker.client import WorkerProcess
from mosaik.testing.storage.workload import Observation

__all__ = [
    "STEP",
    "FaultedCommit",
    "check_power_loss",
    "crash_after_failed_sync",
    "inject_faults",
    "observe_store",
]

#: The step whose commit meets the error: it appends to one log, and truncates the other.
STEP: Final = 9
#: Disks that are tried after each fault.
_CRASH_STATES: Final = 12
#: Bytes of the large commit: more than engines put off.
_LARGE_COMMIT_BYTES: Final = 5 << 20
#: Calls of a name on a file that are struck, beside the last.
_FIRST_CALLS: Final = 2


class FaultedCommit(NamedTuple):
    """A commit that met an error.

    Attributes:
        worker: who made it, and is still there.
        said: what it said of it.
        place: where the store is.
        before, struck: the calls until then, and of the commit, which has no content behind a large one.
        fault: what was done, for people.
        unheard: see `Replay.more`.
    """

    worker: WorkerProcess
    reply: str
    directory: Path
    before: Sequence[Syscall]
    faulted: Sequence[Syscall]
    fault: str
    unnoticed_failure: Syscall | None = None

    @property
    def acknowledged(self) -> int:
        """The last step that was acknowledged."""
        return STEP - 1 if self.unnoticed_failure else last_step([self.reply], "ack", STEP - 1)

    def replay(self) -> SyscallReplay:
        """The disk after it."""
        replay = (
            SyscallReplay(self.directory)
            .add_process(self.before)
            .add_calls(self.faulted, self.unnoticed_failure)
        )
        replay.disk.acknowledged = self.acknowledged
        return replay


def _prepare_store(context: RuleContext) -> tuple[WorkerProcess, Path, list[Syscall]]:
    """A store of its own, just before the step."""
    directory = context.make_fast_directory("error")
    worker = context.start_worker()
    with trace_syscalls(worker) as calls:
        worker.call("open", context.backend.url(directory), str(directory))
        if not context.backend.files(directory):
            raise NotApplicable(
                "the store keeps no files here for which the system could refuse a call"
            )
        worker.run(context.seed, 1, STEP - 1)
        worker.call("idle")  # so that the truncation has a mark to lower
    return worker, directory, calls


def _run_step(context: RuleContext, worker: WorkerProcess, *, large: bool) -> str:
    """Makes the step's commit, behind a large one if asked; answers what was said of it."""
    if large:
        worker.request(
            "fill", _LARGE_COMMIT_BYTES
        )  # it may be this one that fails; the next one shows that
    worker.send("run", context.seed, STEP, 1)
    return worker.receive_until("ran")[-2]


def _list_faults(
    context: RuleContext, names: Sequence[str], error: str, *, large: bool
) -> Iterator[str]:
    """Faults of the calls that the step's commit makes on the store's files: of each name and file the first
    ones and the last."""
    worker, directory, _ = _prepare_store(context)
    with trace_syscalls(worker, content=False) as calls:
        _run_step(context, worker, large=large)
    worker.close()
    candidates = call_numbers(calls, names, directory)
    if not candidates:
        raise NotVerifiable(f"a commit makes none of the calls {', '.join(names)}")
    for (name, _), numbers in candidates.items():
        for when in sorted({*numbers[:_FIRST_CALLS], numbers[-1]}):
            yield f"{name}:error={error}:when={when}"


def inject_faults(
    context: RuleContext, names: Sequence[str], error: str, *, large: bool = False
) -> Iterator[FaultedCommit]:
    """A commit on a store of its own for each of the faults, one by one.

    Args:
        large: there is another commit before it, large enough to have the engine do what it puts off.

    Raises:
        NotApplicable: the store keeps no files here.
        NotAttested: a commit makes none of these calls, or cannot be watched.
    """
    for fault in _list_faults(context, names, error, large=large):
        worker, directory, before = _prepare_store(context)
        with trace_syscalls(worker, fault, content=not large) as faulted:
            reply = _run_step(context, worker, large=large)
        if not any(call.injected for call in faulted):
            raise NotVerifiable(f"{fault} did not happen")
        yield FaultedCommit(worker, reply, directory, before, faulted, fault)
        worker.close()


def crash_after_failed_sync(context: RuleContext) -> FaultedCommit:
    """A commit whose last sync failed, and killed the process before it could act on that: the kernel shows
    what was written, and holds it for clean."""
    worker, directory, before = _prepare_store(context)
    with trace_syscalls(worker) as faulted:
        worker.run(context.seed, STEP, 1)
        worker.kill()
    sync_descriptors = synchronous_descriptors(before)
    for call in reversed(faulted):
        opened = call.descriptors
        if call.result < 0 or not (opened and Path(opened[0].path).is_relative_to(directory)):
            continue
        waits = call.synchronous or opened[0][:2] in sync_descriptors
        if call.name in SYNCS or (call.name in WRITES and waits):
            fault = f"a {call} that failed and a kill in the same moment"
            return FaultedCommit(worker, f"ack {STEP}", directory, before, faulted, fault, call)
    raise NotVerifiable("a commit makes no sync that could be seen")


def observe_store(context: RuleContext, directory: Path) -> Observation:
    """What another process finds in the store."""
    reader = context.start_worker()
    observed = reader.read(context.seed, STEP + 1, context.backend.url(directory), directory)
    reader.close()
    return observed


def check_power_loss(
    context: RuleContext,
    commit: FaultedCommit,
    points: Sequence[CrashPoint],
    served: Observation,
    minimum: int,
) -> None:
    """At some of these moments the power fails."""
    reopener = Reopener(context, commit.directory, context.seed, STEP)
    rng = random.Random(context.seed)
    states = [*extreme_states(points), *crash_states(points, rng)]
    for crash in sample_states(states, _CRASH_STATES, rng):
        observed = reopener.observe(crash.tree)
        when = f"after {commit.fault} and an opening that gave {served}, {crash}"
        expect_step(observed, minimum, STEP, when)
        if observed.store_ids != served.store_ids:
            raise RuleViolation(f"{when}: the logs have other store ids, as if they were new")
    reopener.close()
