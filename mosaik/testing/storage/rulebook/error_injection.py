"""Inject system call errors into a commit, and simulate power failures afterwards.

Engines defer some work, such as checkpointing a write-ahead log, until enough data has accumulated.
To inject errors into that work, a large commit can precede the commit under test. Whichever of the
two hits the error, the store must report it by the end of the second.
"""

import random
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotApplicable, NotVerifiable, RuleViolation
from mosaik.testing.storage.harness.crash_states import crash_states, extreme_states, sample_states
from mosaik.testing.storage.harness.disk import CrashPoint
from mosaik.testing.storage.harness.injector import Fault, faults_by_file
from mosaik.testing.storage.harness.reopen import Reopener
from mosaik.testing.storage.harness.replay import SyscallReplay
from mosaik.testing.storage.harness.strace import (
    SYNCS,
    WRITES,
    Syscall,
    synchronous_descriptors,
    trace_syscalls,
    without_idle_syncs,
)
from mosaik.testing.storage.rulebook.kill import (
    TWO_LOG_STEP,
    expect_step,
    last_step,
    prepare_writer,
)
from mosaik.testing.storage.worker.client import WorkerProcess
from mosaik.testing.storage.workload import Observation

#: The workload step that gets the fault.
STEP: Final = TWO_LOG_STEP
#: The number of crash states checked after each fault.
_CRASH_STATES: Final = 12
#: The size of the large commit, which exceeds the thresholds at which engines do deferred work.
_LARGE_COMMIT_BYTES: Final = 5 << 20
#: For each call name and file, faults go into this many initial calls and the last call.
_FIRST_CALLS: Final = 2


class NoSuchCall(NotApplicable):
    """The store makes none of the system calls that a rule injects errors into, so the rule does not apply.

    Only mosaik itself makes them, for its watermark file, so passing would say nothing about the store.
    """


class FaultedCommit(NamedTuple):
    """A commit into which a fault was injected, with the `ack` or `failed` reply of the process that made it.

    ``before`` has the system calls before the commit, and ``faulted`` has those of the commit. The written
    data is not recorded in ``faulted`` if a large commit came first. ``unnoticed_failure`` is a sync that is
    treated as if it had failed just before the process died.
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
        """The number of the last workload commit that the store has acknowledged."""
        return STEP - 1 if self.unnoticed_failure else last_step([self.reply], "ack", STEP - 1)

    @property
    def has_failed_in_background(self) -> bool:
        """Whether the failed sync was that of another thread and another file than a sync of the commit."""
        syncs = [call for call in self.faulted if call.name in SYNCS]
        failed = next((call for call in syncs if call.result < 0), None)
        began = max(call.began for call in self.faulted if call.reply.startswith("begin"))
        return failed is not None and any(
            call.began > began
            and call.thread != failed.thread
            and call.path != failed.path
            and not call.path.endswith("watermark")
            for call in syncs
        )

    def replay(self) -> SyscallReplay:
        """Replay all system calls up to the end of the commit into a model of the disk, and return it."""
        replay = (
            SyscallReplay(self.directory)
            .add_process(self.before)
            .add_calls(self.faulted, self.unnoticed_failure)
        )
        replay.disk.acknowledged = self.acknowledged
        return replay


def _run_step(context: RuleContext, worker: WorkerProcess, *, large: bool) -> str:
    """Make the commit under test, after a large commit if requested, and return the worker's reply."""
    if large:  # If this commit fails, the next one must fail too.
        worker.request("fill", _LARGE_COMMIT_BYTES)
    return worker.try_step(context.seed, STEP)


def _list_faults(
    context: RuleContext, names: Sequence[str], error: str, *, large: bool
) -> Iterator[Fault]:
    """Trace a commit without faults, and yield a `Fault` for some of its calls on the store's files.

    For each call name and file, these are the first two calls and the last one.
    """
    worker, directory, _ = prepare_writer(context, NotApplicable)
    with trace_syscalls(worker, content=False) as calls:
        _run_step(context, worker, large=large)
    worker.close()
    candidates = faults_by_file(calls, names, directory, error)
    if not candidates:
        raise NotVerifiable(f"a commit makes none of the calls {', '.join(names)}")
    for faults in candidates:
        yield from faults[:_FIRST_CALLS]
        yield from faults[_FIRST_CALLS:][-1:]


def inject_faults(
    context: RuleContext, names: Sequence[str], error: str, *, large: bool = False
) -> Iterator[FaultedCommit]:
    """Make the same commit on new stores, each time failing another of its system calls, and yield each.

    The calls with these ``names`` fail with ``error``, which is an errno's name or `SHORT_WRITE`. With
    ``large``, a large commit comes first, to trigger the engine's deferred work.
    """
    has_hit_store = False
    for fault in _list_faults(context, names, error, large=large):
        worker, directory, before = prepare_writer(context, NotApplicable, fault)
        with trace_syscalls(worker, content=not large) as faulted, fault.armed(directory):
            reply = _run_step(context, worker, large=large)
        if not fault.hit and large:  # Deferred work on another thread may come later this time.
            worker.close()
            continue
        if not fault.hit:
            raise NotVerifiable(
                f"a commit's calls vary, so the fault '{fault}' was never triggered"
            )
        yield FaultedCommit(worker, reply, directory, before, faulted, str(fault))
        worker.close()
        has_hit_store |= "watermark" not in fault.hit
    if not has_hit_store:
        raise NoSuchCall(f"the store's commit makes none of the calls {', '.join(names)}")


def crash_after_failed_sync(context: RuleContext) -> FaultedCommit:
    """Simulate a commit whose last sync failed just as the process was killed.

    The written data stays visible in the page cache and is marked clean, but may not be on disk.
    """
    worker, directory, before = prepare_writer(context)
    with trace_syscalls(worker) as faulted:
        worker.run(context.seed, STEP, 1)
        worker.kill()
    sync_descriptors = synchronous_descriptors(before)
    for call in reversed(without_idle_syncs(faulted, directory)):
        opened = call.descriptors
        if call.result < 0 or not (opened and Path(opened[0].path).is_relative_to(directory)):
            continue
        waits = call.is_synchronous or opened[0][:2] in sync_descriptors
        if call.name in SYNCS or (call.name in WRITES and waits):
            fault = f"a failed {call} followed immediately by a kill"
            return FaultedCommit(worker, f"ack {STEP}", directory, before, faulted, fault, call)
    raise NotVerifiable("a commit makes no sync that can be traced")


def check_power_loss(
    context: RuleContext,
    commit: FaultedCommit,
    points: Sequence[CrashPoint],
    served: Observation,
    minimum: int,
) -> None:
    """Simulate power failures at `points`, and check that the store keeps the commits up to `minimum`.

    Its logs must also keep the store ids that they had in `served`, since a new id means a new, empty log.
    The store then commits again and is killed. Outside a thorough run, it does so only after the first state,
    and after each torn write.
    """
    reopener = Reopener(context, commit.directory, context.seed, STEP)
    rng = random.Random(context.seed)
    states = [*extreme_states(points), *crash_states(points, rng)]
    for number, crash in enumerate(sample_states(states, _CRASH_STATES, rng)):
        observed = reopener.observe(crash.tree)
        when = f"after {commit.fault} and an open that gave {served}, {crash}"
        expect_step(observed, minimum, STEP, when)
        if observed.store_ids != served.store_ids:
            raise RuleViolation(f"{when}: the store ids changed, as if the logs were new")
        if context.thorough or crash.torn or not number:
            reopener.require_going_on(observed, when)
    reopener.close()
