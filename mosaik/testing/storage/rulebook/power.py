"""POWER: what was acknowledged is on the disk, and what was not has left nothing that could be mistaken.

One run is recorded by a tracer: a store is made, written, closed, opened again and written. The first rules
look at the order of its writes, syncs and acknowledgements; the others at what the disk may hold if the power
fails at any moment of it (see `mosaik.testing.storage.harness.disk`).

The run writes some tens of kilobytes. What an engine puts off until there is more, such as compaction or a
new log file, is not part of it, unless options of the store's URL make it begin that early.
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

__all__ = ["Recording", "check_crash_states", "power_loss", "power_loss_with_holes", "record"]

#: How many steps are recorded before the store is closed, and in all.
_STEPS_BEFORE_REOPEN: Final = 8
STEPS: Final = 14
#: Disks that one rule tries beside the prefixes, of the thousands that there may be, unless it is thorough.
_SAMPLE_SIZE: Final = 120


class Recording(NamedTuple):
    """A run of a history.

    Attributes:
        place: where the store was; it will be opened there again.
        calls: what was asked of the kernel.
        stores: the ids of the logs' stores.
    """

    directory: Path
    calls: Sequence[Syscall]
    disk: DiskModel
    store_ids: tuple[str, ...]

    @property
    def synchronous(self) -> set[tuple[int, str]]:
        """Descriptors and paths whose writes return when the disk has them."""
        return synchronous_descriptors(self.calls)


def record(context: RuleContext) -> Recording:
    """Writes the first steps of a history in a process that is watched.

    Raises:
        NotAttested: there is no tracer, or the store keeps its files where it cannot look.
    """
    directory = context.make_fast_directory("power")
    url = context.backend.url(directory)
    worker = context.start_worker()
    with trace_syscalls(worker) as calls:
        worker.call("open", url, str(directory))
        if not context.backend.files(directory):
            raise NotVerifiable("the store keeps no files here whose loss could be tried")
        for first in range(1, _STEPS_BEFORE_REOPEN + 1, 2):
            worker.run(context.seed, first, 2)
            worker.call("idle")  # so that marks are written, and lowered by the next truncation
        worker.call("close")
        worker.call("open", url, str(directory))
        worker.run(context.seed, _STEPS_BEFORE_REOPEN + 1, STEPS - _STEPS_BEFORE_REOPEN)
        worker.call("idle")
        store_ids = worker.read(context.seed, STEPS, url, directory).store_ids
        on_disk = read_tree(directory)
        worker.kill()
    disk = SyscallReplay(directory).add_process(calls).disk
    end = disk.add_crash_point("nothing more")
    modelled = end.tree({change.number for change in [*end.unsynced, *end.never_synced]})
    mapped = {path for path in on_disk if (node := disk.find(path)) is not None and node.mapped}
    if {path: modelled[path] for path in modelled.keys() - mapped} != {
        path: on_disk[path] for path in on_disk.keys() - mapped
    }:
        raise NotVerifiable("the store changes its files in ways that the tracer does not see")
    return Recording(directory, calls, disk, store_ids)


@rule(
    "POWER-01",
    "A commit is synced after it was written and before it is acknowledged.",
    Guarantee.POWER_SAFE,
)
def sync_before_ack(context: RuleContext) -> None:
    run = record(context)
    for step, calls in _commits(run):
        if not _durable_files(calls, run):
            written = [str(call) for call in calls if _is_data_write(call, run.directory)]
            raise RuleViolation(
                f"step {step} was acknowledged after {', '.join(written) or 'no write at all'}, and no sync "
                f"of that had completed"
            )


@rule(
    "POWER-02",
    "The directories of files that an acknowledgement rests on are synced before it.",
    Guarantee.POWER_SAFE,
)
def directories_synced(context: RuleContext) -> None:
    run = record(context)
    points = {point.reply: point for point in run.disk.points if point.reply}
    for step, calls in _commits(run):
        for path in _durable_files(calls, run):
            if not points[f"ack {step}"].is_durable_path(path):
                raise RuleViolation(
                    f"step {step} rests on {path}, which a power failure may remove or replace: a directory "
                    f"above it was not synced since a name in it changed"
                )


@rule(
    "POWER-03",
    "Whenever the power fails, the store opens with a whole number of batches, all acknowledged ones "
    "among them, and shows the same ever after.",
    Guarantee.POWER_SAFE,
)
def power_loss(context: RuleContext) -> None:
    run = record(context)
    rng = random.Random(context.seed)
    check_crash_states(context, run, prefix_states(run.disk.points))
    all_states = crash_states(run.disk.points, rng)
    check_crash_states(
        context,
        run,
        all_states if context.thorough else sample_states(all_states, _SAMPLE_SIZE, rng),
    )


@rule(
    "POWER-04",
    "The same where the file system makes files longer before their bytes are written, but for a refusal "
    "with a typed error.",
    Guarantee.POWER_SAFE,
)
def power_loss_with_holes(context: RuleContext) -> None:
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
    """Opens what each crash leaves, twice.

    Args:
        refusals: a typed error will do.

    Raises:
        Broken: the store lost or mixed something, or refused to open.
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
                f"{crash}: step {minimum} was acknowledged, and the store gives: {observed}"
            )
        if minimum >= 0 and observed.store_ids != run.store_ids:
            raise RuleViolation(f"{crash}: the logs have other store ids, as if they were new")
        second = reopener.observe_after_kill()
        if second != observed:
            raise RuleViolation(f"{crash}: opened once it gives {observed}, opened again {second}")
    reopener.close()


def _commits(run: Recording) -> Iterator[tuple[int, list[Syscall]]]:
    """Each step, with the calls between its beginning and its acknowledgement."""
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
    # The framework's mark is synced, too, when a truncation lowers it; that makes no batch durable.
    return path.is_relative_to(directory) and not path.name.endswith("watermark")


def _durable_files(calls: Sequence[Syscall], run: Recording) -> set[str]:
    """The files, below the place, that were written and then made durable, and not written since."""
    written: dict[str, int] = {}
    done: set[str] = set()
    for call in calls:
        if _is_data_write(call, run.directory):
            opened = call.descriptors[0]
            written[opened.path] = call.ended
            done.discard(opened.path)
            if call.synchronous or opened[:2] in run.synchronous:
                done.add(opened.path)
        elif call.name in SYNCS:
            done |= {p for p, ended in written.items() if ended < call.began and call.syncs(p)}
        elif call.name.startswith(("rename", "unlink")) and call.result >= 0:
            old, *new = [text.decode(errors="surrogateescape") for text in call.strings]
            if old in done:  # what it rests on has another name now, or none
                done.remove(old)
                done.update(new)
    return {str(Path(path).relative_to(run.directory)) for path in done}
