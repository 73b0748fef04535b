"""BATCH: a commit is done whole, or refused whole."""

from __future__ import annotations

from typing import Any, Final

from mosaik.errors import InvalidBatch
from mosaik.primitives.hard_state import LogId, SnapshotRef, WriteBatch
from mosaik.storage import Capability, GroupLog
from mosaik.testing.storage.builders import make_entries, make_hard_state, make_identity
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotApplicable, NotVerifiable, RuleViolation
from mosaik.testing.storage.harness.strace import SYNCS, trace_syscalls
from mosaik.testing.storage.rule import rule
from mosaik.testing.storage.rulebook.assertions import (
    assert_entries,
    assert_raises,
    last_id_of,
    view_of,
)

__all__: list[str] = []

#: Commits of a kind whose syncs are counted.
_COUNTED: Final = 6


@rule("BATCH-01", "The parts of a batch are applied in their order: state, cut, entries, pruning.")
def in_order(context: RuleContext) -> None:
    log, expected = context.open_log(), make_entries(10)
    log.append(expected)
    tail = make_entries(6, last_id_of(expected[:4]), term=2)
    ref = SnapshotRef(last_id_of(expected[:2]), "snapshot", 10, bytes(32))
    log.write(
        WriteBatch(
            hard_state=make_hard_state(log, term=2),
            truncate_from=5,
            entries=tail,
            prune_to=3,
            snapshot=ref,
        )
    )
    assert_entries(log, [expected[3], *tail], "after all parts at once", last_id_of(expected[:3]))
    if (log.hard_state.term, log.snapshot) != (2, ref):
        raise RuleViolation(f"after all parts at once: term {log.hard_state.term}, {log.snapshot}")
    more = make_entries(4, log.last_id, term=2)
    log.write(WriteBatch(entries=more, prune_to=more[1].index))  # what it adds itself, too
    assert_entries(log, more[2:], "pruned into the same batch", last_id_of(more[:2]))
    log.write(WriteBatch(truncate_from=more[3].index, prune_to=more[2].index))
    assert_entries(log, [], "cut and pruned at once", last_id_of(more[:3]))
    last_pruned = LogId(5, 50, 1)
    run = make_entries(3, last_pruned, term=5)
    log.write(WriteBatch(reset_to=last_pruned, entries=run, prune_to=51))
    assert_entries(log, run[1:], "reset, appended and pruned at once", last_id_of(run[:1]))


@rule("BATCH-02", "Batches of several logs are committed together, and refused together.")
def together(context: RuleContext) -> None:
    store = context.open()
    logs = [store.log(make_identity(name)) for name in "abc"]
    runs = [make_entries(5, tag=name) for name in "abc"]
    store.commit([(log, WriteBatch(entries=run)) for log, run in zip(logs, runs, strict=True)])
    for log, run in zip(logs, runs, strict=True):
        assert_entries(log, run, "after a commit of three logs")
    before = [view_of(log) for log in logs]
    gap = make_entries(2, last_id_of(runs[2]))[1:]
    with assert_raises(InvalidBatch, "a commit of two good batches and one with a gap"):
        store.commit(
            [
                (logs[0], WriteBatch(entries=make_entries(1, last_id_of(runs[0])))),
                (logs[1], WriteBatch(truncate_from=2)),
                (logs[2], WriteBatch(entries=gap)),
            ]
        )
    if [view_of(log) for log in logs] != before:
        raise RuleViolation("a commit was refused for one of its batches, and yet changed a log")


@rule("BATCH-03", "A commit takes one batch of a log, and only logs of its own store.")
def own_logs_once(context: RuleContext) -> None:
    store = context.open()
    log, run = store.log(make_identity()), make_entries(2)
    with assert_raises(InvalidBatch, "a commit of two batches of one log"):
        store.commit([(log, WriteBatch(entries=run[:1])), (log, WriteBatch(entries=run[1:]))])
    elsewhere = context.open(context.make_directory("elsewhere"))
    other: GroupLog[Any] = elsewhere.log(make_identity("other"))
    with assert_raises(InvalidBatch, "a commit of another store's log"):
        store.commit([(log, WriteBatch(entries=run)), (other, WriteBatch(entries=run))])
    assert_entries(log, [], "after refusals")
    assert_entries(other, [], "after a refusal of its neighbour")


@rule("BATCH-04", "An empty batch and an empty commit are no mistake, and change nothing.")
def nothing_to_do(context: RuleContext) -> None:
    log, expected = context.open_log(), make_entries(3)
    log.append(expected)
    log.append([])
    log.write(WriteBatch())
    log.store.commit([])
    assert_entries(log, expected, "after batches of nothing")


@rule(
    "BATCH-05",
    "A store that declares shared-sync syncs a commit of many logs no more often than one of a single "
    "log; one that does not, does not.",
)
def shared_sync(context: RuleContext) -> None:
    try:
        syncs = _syncs(context)
    except NotVerifiable as reason:  # what costs time, and nothing else, leaves no mark open
        raise NotApplicable(str(reason)) from reason
    shares = Capability.SHARED_SYNC in context.backend.describe().capabilities
    reported = f"{_COUNTED} commits of one log made {syncs[1]} syncs, of two logs {syncs[2]}"
    if shares and syncs[2] > syncs[1]:
        raise RuleViolation(f"it declares shared-sync, and {reported}")
    if not shares and syncs[1] and syncs[2] <= syncs[1]:
        raise RuleViolation(f"{reported}; declare shared-sync")


def _syncs(context: RuleContext) -> dict[int, int]:
    """How often a store syncs for the same number of commits, by the number of logs in each.

    Raises:
        NotAttested: they cannot be counted.
    """
    directory = context.make_fast_directory("sync")
    worker = context.start_worker()
    worker.call("open", context.backend.url(directory), str(directory))
    if not context.backend.files(directory):
        raise NotVerifiable("the store keeps no files here whose syncs could be counted")
    worker.run(context.seed, 1, 1)
    syncs: dict[int, int] = {}
    for logs in (1, 2):
        with trace_syscalls(worker) as calls:
            worker.call("append", context.seed, logs, _COUNTED)
        syncs[logs] = sum(call.name in SYNCS for call in calls)
    return syncs
