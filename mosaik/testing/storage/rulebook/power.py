"""POWER rules: acknowledged writes survive a power failure, and unacknowledged ones do no harm.

Each rule traces one run in which a store is created, written, closed, reopened and written again.
POWER-01 and POWER-02 check the order of writes, syncs and acknowledgements. The others open the
disk states that a power failure could leave at any point of the run (see
`mosaik.testing.storage.harness.disk`).

The run writes a few tens of kilobytes. Work that an engine defers until there is more data, such as
compaction or log rotation, is covered only if options in the URL trigger it that early.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotVerifiable, RuleViolation
from mosaik.testing.storage.harness.crash_states import (
    CrashState,
    crash_states,
    prefix_states,
    sample_states,
)
from mosaik.testing.storage.harness.disk import DiskModel
from mosaik.testing.storage.harness.reopen import Reopener, read_tree
from mosaik.testing.storage.harness.replay import SyscallReplay
from mosaik.testing.storage.harness.strace import (
    SYNCS,
    WRITES,
    Syscall,
    synchronous_descriptors,
    trace_syscalls,
)
from mosaik.testing.storage.rule import Guarantee, rule

#: The number of steps before the store is reopened, and in total.
_STEPS_BEFORE_REOPEN: Final = 8
STEPS: Final = 14
#: The number of crash states sampled, out of thousands, in addition to the prefix states.
_SAMPLE_SIZE: Final = 120


class Recording(NamedTuple):
    """A traced run of the workload. Its crash states must be opened in `directory`."""

    directory: Path
    calls: Sequence[Syscall]
    disk: DiskModel
    store_ids: tuple[str, ...]

    @property
    def synchronous_files(self) -> set[tuple[int, str]]:
        """The descriptor and path of every file that was opened for synchronous writes."""
        return synchronous_descriptors(self.calls)


def record(context: RuleContext) -> Recording:
    """Trace a worker that writes the first `STEPS` steps of the workload."""
    directory = context.make_fast_directory("power")
    worker = context.start_worker()
    with trace_syscalls(worker) as calls:
        worker.open(directory)
        context.require_files(directory, NotVerifiable)
        for first in range(1, _STEPS_BEFORE_REOPEN + 1, 2):
            worker.run(context.seed, first, 2)
            worker.call("idle")  # Write the watermark, so that the next truncation has to lower it.
        worker.call("close")
        worker.open(directory)
        worker.run(context.seed, _STEPS_BEFORE_REOPEN + 1, STEPS - _STEPS_BEFORE_REOPEN)
        worker.call("idle")
        store_ids = worker.read(context.seed, STEPS, directory).store_ids
        on_disk = read_tree(directory)
        worker.kill()
    disk = SyscallReplay(directory).add_process(calls).disk
    end = disk.add_crash_point("the end of the run")
    modelled = end.tree({change.number for change in [*end.unsynced, *end.never_synced]})
    mapped = {path for path in on_disk if (node := disk.find(path)) is not None and node.is_mapped}
    if {path: modelled[path] for path in modelled.keys() - mapped} != {
        path: on_disk[path] for path in on_disk.keys() - mapped
    }:
        raise NotVerifiable("the store changes its files in ways that cannot be traced")
    return Recording(directory, calls, disk, store_ids)


@rule("POWER-01", Guarantee.POWER_SAFE)
def sync_before_ack(context: RuleContext) -> None:
    """A commit is synced after it is written and before it is acknowledged."""
    run = record(context)
    for step, calls in _commits(run):
        if not _durable_files(calls, run):
            written = [str(call) for call in calls if _is_data_write(call, run.directory)]
            raise RuleViolation(
                f"step {step} was acknowledged after "
                f"{', '.join(written) or 'no write at all'} without a completed sync"
            )


@rule("POWER-02", Guarantee.POWER_SAFE)
def directories_synced(context: RuleContext) -> None:
    """Before a commit is acknowledged, the directory entries of the files that hold it are synced."""
    run = record(context)
    points = {point.reply: point for point in run.disk.points if point.reply}
    for step, calls in _commits(run):
        for path in _durable_files(calls, run):
            if not points[f"ack {step}"].is_durable_path(path):
                raise RuleViolation(
                    f"step {step} depends on {path}, which a power failure may remove or "
                    "replace: a parent directory was not synced after its entries changed"
                )


@rule("POWER-03", Guarantee.POWER_SAFE)
def power_loss(context: RuleContext) -> None:
    """After a power failure at any point, the store opens with a whole number of commits, including
    all acknowledged ones. Opening it again gives the same state.
    """
    run = record(context)
    rng = random.Random(context.seed)
    check_crash_states(context, run, prefix_states(run.disk.points))
    all_states = crash_states(run.disk.points, rng)
    check_crash_states(
        context,
        run,
        all_states if context.thorough else sample_states(all_states, _SAMPLE_SIZE, rng),
    )


@rule("POWER-04", Guarantee.POWER_SAFE)
def power_loss_with_holes(context: RuleContext) -> None:
    """On a file system that persists a file's length before its data, the store either meets
    POWER-03 or raises a `StorageError`.
    """
    run = record(context)
    rng = random.Random(context.seed)
    all_states = crash_states(run.disk.points, rng, holes=True)
    torn = (crash for crash in all_states if crash.torn)
    states = all_states if context.thorough else sample_states(torn, _SAMPLE_SIZE // 3, rng)
    check_crash_states(context, run, states, allow_refusal=True)


def check_crash_states(
    context: RuleContext,
    run: Recording,
    states: Iterable[CrashState],
    *,
    allow_refusal: bool = False,
) -> None:
    """Open the store twice in each crash state, and check what it holds.

    With `allow_refusal`, a `StorageError` is accepted instead of the data.
    """
    reopener = Reopener(context, run.directory, context.seed, STEPS)
    for crash in states:
        minimum = crash.point.acknowledged
        observed = reopener.observe(crash.tree)
        context.crash_states += 1
        if allow_refusal and observed.outcome == "refused":
            continue
        is_valid = observed.outcome in {"state", "suspect"} and observed.complete_step >= minimum
        if not is_valid:
            raise RuleViolation(
                f"{crash}: step {minimum} was acknowledged, but observed {observed}"
            )
        if minimum >= 0 and observed.store_ids != run.store_ids:
            raise RuleViolation(f"{crash}: the store ids changed, as if the logs were new")
        second = reopener.observe_after_kill()
        if second != observed:
            raise RuleViolation(
                f"{crash}: the first open gave {observed}, but the second gave {second}"
            )
    reopener.close()


def _commits(run: Recording) -> Iterator[tuple[int, list[Syscall]]]:
    """Yield each step with the calls between its start and its acknowledgement."""
    calls: list[Syscall] = []
    for call in run.calls:
        word, _, number = call.reply.partition(" ")
        if word == "begin":
            calls = []
        elif word == "ack":
            yield int(number), calls
        calls.append(call)


def _is_data_write(call: Syscall, directory: Path) -> bool:
    if call.name not in WRITES or call.result < 0:
        return False
    path = Path(call.descriptors[0].path)
    # A truncation also writes and syncs the watermark, but that does not make the batch durable.
    return path.is_relative_to(directory) and not path.name.endswith("watermark")


def _durable_files(calls: Sequence[Syscall], run: Recording) -> set[str]:
    """Return the relative paths of the files whose last write in `calls` was made durable."""
    written: dict[str, int] = {}
    done: set[str] = set()
    for call in calls:
        if _is_data_write(call, run.directory):
            opened = call.descriptors[0]
            written[opened.path] = call.ended
            done.discard(opened.path)
            if call.is_synchronous or opened[:2] in run.synchronous_files:
                done.add(opened.path)
        elif call.name in SYNCS:
            done |= {p for p, ended in written.items() if ended < call.began and call.is_sync_of(p)}
        elif call.name.startswith(("rename", "unlink")) and call.result >= 0:
            old, *new = [text.decode(errors="surrogateescape") for text in call.strings]
            if old in done:  # The synced file was renamed or removed.
                done.remove(old)
                done.update(new)
    return {str(Path(path).relative_to(run.directory)) for path in done}
