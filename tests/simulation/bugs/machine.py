"""Bugs in how the leader runs a `Machine`, and in how replicas apply its effects."""

from collections.abc import Callable
from functools import partial
from itertools import accumulate
from typing import Any

import pytest
from msgspec.structs import replace

from mosaik.consensus import Consensus, Submit
from mosaik.machines.machine.declarations.schedule import FireTimer, first_timer
from mosaik.machines.machine.evaluation.draft import Draft
from mosaik.machines.machine.evaluation.effects import CommandStatus, encode_effects
from mosaik.machines.machine.evaluation.guard import SchemaGuard
from mosaik.machines.machine.evaluation.queries import _ForkedRows
from mosaik.machines.machine.evaluation.runner import Evaluated, Runner
from mosaik.machines.machine.indexes.tracker import Tracker
from mosaik.machines.machine.replication.executor import EffectsExecutor
from mosaik.machines.machine.replication.leader.evaluator import Evaluator
from mosaik.machines.machine.replication.leader.owner import MachineLeader
from mosaik.machines.machine.replication.leader.tip import Tip
from mosaik.machines.machine.replication.leader.worker import TaskWorker
from mosaik.machines.machine.replication.migration_parts import StagedParts
from mosaik.machines.machine.rows.store import Rows
from mosaik.machines.machine.tasks import lifecycle
from mosaik.machines.machine.tasks.commands import FinishRun
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.session_header import KEYED_PREFIX, count_without_session, stamp_of
from mosaik.replica.apply.applier import Applier
from mosaik.replica.apply.versions.activation import VersionGate
from mosaik.replica.sessions.keys.table import KeyTable
from mosaik.replica.sessions.session_table import SessionImage
from tests.planting import replaces, returns, skips, within, wraps
from tests.simulation import Property
from tests.simulation.bugs.bug import bug, short_machine_run

__all__: list[str] = []

machine_bug = partial(bug, machine=True)


def _change_new_tips(patch: pytest.MonkeyPatch, change: Callable[[Tip], object]) -> None:
    create = Tip.__init__

    def create_and_change(tip: Tip, *arguments: Any) -> None:
        create(tip, *arguments)
        change(tip)

    patch.setattr(Tip, "__init__", create_and_change)


@machine_bug(Property.TIP, Property.ADMITTED_RUN, seeds=3)
def effects_are_appended_in_a_later_turn(patch: pytest.MonkeyPatch) -> None:
    """The entry gets another time or index than its command saw, and the core does not check that."""
    evaluate, held = MachineLeader.evaluate, dict[MachineLeader, Submit]()

    def delay(leader: MachineLeader, core: Consensus, now: float, wall_ms: int) -> Submit | None:
        if leader in held:
            return held.pop(leader)
        submit = evaluate(leader, core, now, wall_ms)
        if submit is None or submit.kind is not EntryKind.COMMAND:
            return submit
        held[leader] = replace(submit, position=None)
        return None

    patch.setattr(MachineLeader, "evaluate", delay)


@machine_bug(Property.ACKNOWLEDGED, Property.COMMITTED_RUNS, seeds=3)
def batch_is_accepted_with_its_first_part(patch: pytest.MonkeyPatch) -> None:
    """The leader promises indices to commands that it has yet to run, and then drops them."""
    dequeue = Evaluator._dequeue

    def accept_whole_batches(evaluator, entries, position):
        ends = accumulate(len(batch.payloads) for batch in evaluator._queue)
        count = next(end for end in ends if end >= len(entries)) if entries else 0
        return dequeue(evaluator, [b""] * count, position)._replace(payloads=entries)

    replaces(dequeue, accept_whole_batches).plant(patch)


@machine_bug(Property.TIP, seeds=5)
def tip_is_built_before_the_log_is_applied(patch: pytest.MonkeyPatch) -> None:
    """Commands run on a state that lacks the last entries."""
    must_wait = Evaluator._must_wait

    def build_at_once(evaluator, position):
        applier = evaluator._applier
        is_ready = applier.is_prepared and not applier.is_suspended and applier.mismatch is None
        if is_ready and evaluator._queue and not evaluator._upgrade and not evaluator._has_served():
            evaluator._proposed_bytes = applier.applied_bytes
            evaluator._tip = evaluator._new_tip()
            evaluator._tip.index = position.index - 1
        return must_wait(evaluator, position)

    replaces(must_wait, build_at_once).plant(patch)


@machine_bug(Property.TIP, seeds=5, scenario=short_machine_run(faults={"leadership transfer": 0.3}))
def tip_outlives_its_term(patch: pytest.MonkeyPatch) -> None:
    """A node that is elected again continues from the end of its earlier term."""
    follow, must_wait = Evaluator.follow, Evaluator._must_wait

    def keep_tip(evaluator, view):
        tip = evaluator._tip
        follow(evaluator, view)
        evaluator._tip = tip

    def renumber_tip(evaluator, position):
        if evaluator._tip is not None:
            evaluator._tip.index = position.index - 1
        return must_wait(evaluator, position)

    replaces(follow, keep_tip).plant(patch)
    replaces(must_wait, renumber_tip).plant(patch)


@machine_bug(Property.TIP, seeds=3)
def tip_forgets_pending_rows(patch: pytest.MonkeyPatch) -> None:
    """It is forked from the applied state again while some of its entries are in flight."""

    def refork(tip):
        tip._draft = tip._runner.fork()

    replaces(Tip._refork_if_due, refork).plant(patch)


@machine_bug(Property.TIP, seeds=3)
def tip_starts_without_sessions(patch: pytest.MonkeyPatch) -> None:
    """A new leader does not know the sessions, idempotency keys and revocations of earlier terms."""

    def keep_only_epochs(tip: Tip) -> None:
        tip._sessions.load(SessionImage(tip._sessions.export().rows[:1], KeyTable()))

    _change_new_tips(patch, keep_only_epochs)


@machine_bug(Property.ADMITTED_RUN, seeds=3)
def revoked_caller_runs_outside_a_session(patch: pytest.MonkeyPatch) -> None:
    """Only the commands of sessions are compared with the revocations."""
    apply_next = Tip._apply_next

    def ignore_revocations(executor, chunk, start, until):
        sessions, payloads = executor._sessions, chunk.payloads[start:]
        stamp, access = stamp_of(payloads[0]), sessions.access
        if payloads[0].startswith(KEYED_PREFIX, len(stamp)) or not count_without_session(
            payloads, stamp
        ):
            return apply_next(executor, chunk, start, until)
        with patch.context() as meanwhile:
            returns(type(access).refusal, None).plant(meanwhile)
            return apply_next(executor, chunk, start, until)

    replaces(apply_next, ignore_revocations).plant(patch)


@machine_bug(Property.COMMITTED_RUNS, seeds=3)
def tip_acknowledges_commands(patch: pytest.MonkeyPatch) -> None:
    """Its session table shares the observers of the applied one, which answer the callers."""

    def share_observers(tip: Tip) -> None:
        vars(tip._sessions)["observers"] = tip._applier.sessions.observers

    _change_new_tips(patch, share_observers)


@machine_bug(Property.COMMITTED_RUNS, seeds=3)
def query_reads_the_tip(patch: pytest.MonkeyPatch) -> None:
    """A query on the leader sees the rows of commands that may never commit."""
    query, tips = VersionGate.query, dict[Applier, Tip]()
    _change_new_tips(patch, lambda tip: tips.update({tip._applier: tip}))

    def query_tip(gate: VersionGate, request: Any, **options: Any) -> Any:
        tip = tips.get(gate._applier)
        with patch.context() as during_query:
            if tip is not None and tip.index > gate._applier.applied:
                during_query.setattr(tip._runner, "rows", tip._draft.rows)
            return query(gate, request, **options)

    patch.setattr(VersionGate, "query", query_tip)


@machine_bug(Property.COMMITTED_RUNS, seeds=3)
def long_query_has_no_fork(patch: pytest.MonkeyPatch) -> None:
    """It sees commands that were applied after the index that it reports."""
    answer = _ForkedRows.answer

    def answer_from_latest(fork, *arguments):
        fork._rows = fork._runner.fork_applied()
        return answer(fork, *arguments)

    patch.setattr(_ForkedRows, "answer", answer_from_latest)


@machine_bug(Property.ADMITTED_RUN, seeds=3)
def timer_is_decided_on_the_applied_state(patch: pytest.MonkeyPatch) -> None:
    """The leader overlooks the entries in flight that have fired, cancelled or replaced a timer."""
    run = Runner.run

    def run_applied_timer(runner, *arguments):
        with patch.context() as meanwhile:
            meanwhile.setattr(
                f"{Runner.__module__}.first_timer", lambda _: first_timer(runner.rows)
            )
            return run(runner, *arguments)

    replaces(run, run_applied_timer).plant(patch)


@machine_bug(Property.TIP, seeds=3)
def failed_timer_keeps_its_due_time(patch: pytest.MonkeyPatch) -> None:
    """Its postponement is discarded with the other effects of its command."""
    run = Runner.run

    def discard_postponement(runner, draft, command, *arguments):
        effects, encoded, error = run(runner, draft, command, *arguments)
        if type(command) is FireTimer and error is not None:
            effects = replace(effects, changes=[])
            encoded = encode_effects(effects)
        return Evaluated(effects, encoded, error)

    replaces(run, discard_postponement).plant(patch)


@machine_bug(Property.LIVENESS, Property.ADMITTED_RUN, seeds=10)
def failed_timer_is_dropped(patch: pytest.MonkeyPatch) -> None:
    """It is removed, as if its command had been rejected."""
    returns(Draft.retry_timer, []).plant(patch)


@machine_bug(Property.TASK_RUN, seeds=3)
def rejected_command_keeps_its_tasks(patch: pytest.MonkeyPatch) -> None:
    """Only its other effects are discarded."""
    evaluate = Runner._evaluate

    def keep_tasks(runner, transaction, *arguments):
        effects, access = evaluate(runner, transaction, *arguments), transaction.access
        if effects.status is CommandStatus.REJECTED:
            effects.changes = lifecycle.requested_changes(
                access.rows, transaction.tasks, access.check, ends_task=False
            )
        return effects

    replaces(evaluate, keep_tasks).plant(patch)


@machine_bug(Property.TASK_RESULT, seeds=3)
def task_outlives_its_returned_command(patch: pytest.MonkeyPatch) -> None:
    """The entry that applies the command leaves the run, so the leader proposes it again."""
    within(FinishRun.apply, skips(lifecycle.finish)).plant(patch)


@machine_bug(Property.TASK_RESULT, seeds=10)
def failed_command_of_a_task_is_dropped(patch: pytest.MonkeyPatch) -> None:
    """A retry calls the function again."""
    replaces(lifecycle.keep_command, lambda _store, task, _command: task).plant(patch)


@machine_bug(Property.TASK_RESULT, seeds=20)
def failed_on_failure_is_dropped(patch: pytest.MonkeyPatch) -> None:
    """A retry calls the function again."""
    skips(lifecycle.keep_failure).plant(patch)


@machine_bug(Property.LIVENESS, seeds=5)
def lost_run_is_not_repeated(patch: pytest.MonkeyPatch) -> None:
    """A new leader waits for the tasks that an earlier one has started."""
    returns(TaskWorker._adopt, True).plant(patch)


@machine_bug(Property.COMMITTED_RUNS, Property.TIP, seeds=3)
def index_misses_a_change_in_place(patch: pytest.MonkeyPatch) -> None:
    """A record keeps its entry if a command modifies it after a lookup."""
    skips(Tracker._follow_fields).plant(patch)


@machine_bug(
    Property.ADMITTED_RUN,
    seeds=3,
    keys=True,
    scenario=short_machine_run(key_limit=100, seconds=15.0, faults={}),
)
def failure_uses_up_its_key(patch: pytest.MonkeyPatch) -> None:
    """A repeat gets the first failure, although every member could apply a new run."""

    def keeping_key(apply):
        def keep(executor, *arguments):
            key = executor._key
            results = apply(executor, *arguments)
            executor._key = key
            return results

        return keep

    wraps(Tip._apply_commands, keeping_key).plant(patch)
    wraps(EffectsExecutor._apply_commands, keeping_key).plant(patch)


@machine_bug(Property.TIP, seeds=3)
def event_revision_omits_pending_events(patch: pytest.MonkeyPatch) -> None:
    """A command sees the revision of the applied state."""
    begin = Runner._begin

    def begin_at_applied_revision(runner, draft, *arguments):
        with patch.context() as meanwhile:
            meanwhile.setattr(draft, "event_revision", runner.history.revision)
            return begin(runner, draft, *arguments)

    replaces(begin, begin_at_applied_revision).plant(patch)


@machine_bug(Property.COMMITTED_RUNS, Property.TIP, seeds=3)
def command_writes_beyond_the_version(patch: pytest.MonkeyPatch) -> None:
    """A leader with newer code stores an attribute that the version in force lacks."""
    skips(SchemaGuard.require_storable).plant(patch)


@machine_bug(Property.COMMITTED_RUNS, seeds=3)
def migration_is_visible_in_parts(patch: pytest.MonkeyPatch) -> None:
    """Each part changes the applied rows at once."""
    stage = Runner.stage

    def stage_without_fork(runner, part):
        runner._staged = runner.rows
        stage(runner, part)

    replaces(stage, stage_without_fork).plant(patch)


@machine_bug(
    Property.COMMITTED_RUNS,
    Property.NO_BUG_REPORTED,
    seeds=10,
    scenario=short_machine_run(faults={}, clients=1, seconds=12.0),
)
def unfinished_migration_is_kept(patch: pytest.MonkeyPatch) -> None:
    """The parts of a deposed leader appear together with those of the next one, or block a command."""
    within(StagedParts.discard, skips(Runner.discard_staged)).plant(patch)


@machine_bug(
    Property.WHOLE_MIGRATION, seeds=5, scenario=short_machine_run(faults={}, snapshot_entries=4)
)
def snapshot_is_taken_within_a_migration(patch: pytest.MonkeyPatch) -> None:
    """It lacks the parts so far, whose entries are then pruned."""

    async def do_not_wait(_: Applier) -> None:
        pass

    patch.setattr(Applier, "wait_until_whole", do_not_wait)


@machine_bug(Property.MACHINES_EQUAL, seeds=5)
def rows_are_not_forked_for_snapshot(patch: pytest.MonkeyPatch) -> None:
    """The thread that writes a `Machine`'s snapshot sees the effects of later commands."""
    snapshot = Rows.snapshot

    def fork_at_first_read(rows):
        yield from snapshot(rows)

    replaces(snapshot, fork_at_first_read).plant(patch)
