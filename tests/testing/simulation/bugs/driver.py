"""Bugs between consensus and its callers: the driver, the pipeline, reads and the state machine."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from itertools import count
from typing import Any

import pytest

from mosaik.consensus.effects import Persist
from mosaik.errors import Offline
from mosaik.groups import group
from mosaik.groups.bonds.bond import Bond
from mosaik.groups.group import Group
from mosaik.groups.results import AppliedRange, Consistency, Pending
from mosaik.groups.runtime import apply as applier
from mosaik.groups.runtime.apply import Applier, EntrySource
from mosaik.groups.runtime.log.io import LogIO, WriteOutcome
from mosaik.groups.runtime.log.repair_fetch import RepairFetcher
from mosaik.groups.runtime.proposals import ProposalPipeline
from mosaik.groups.runtime.reads import ReadQueue, run_query
from mosaik.groups.runtime.request import WriteRequest
from mosaik.groups.runtime.session_table import (
    CachedResult,
    ResultDiscarded,
    SessionTable,
    UnknownSession,
)
from mosaik.groups.session import Session
from mosaik.machines import ApplyContext, Map
from mosaik.primitives.entry import Entry
from mosaik.primitives.position import Cursor
from mosaik.primitives.session_header import SessionHeader
from mosaik.testing.simulation import Property
from tests.testing.simulation.bugs.registry import bug

__all__: list[str] = []

EntriesCallback = CachedResult | ResultDiscarded | UnknownSession | None


@bug(Property.DURABLE_ACK, Property.DURABLE_VOTE, Property.DURABLE_TERM, seeds=10)
def a_failed_write_is_taken_for_done(patch: pytest.MonkeyPatch) -> None:
    """The index is used again: what should be there is not."""

    def write(opened: LogIO, write: Persist) -> None:
        def done(error: WriteOutcome) -> None:
            del error
            if not opened._detached:
                opened._on_persisted(write.sequence)

        if not opened._detached:
            opened._log.write(write.batch, done)

    patch.setattr(LogIO, "write", write)


@bug(Property.ACKNOWLEDGED, seeds=20, faults={"isolate leader": 4.0})
def an_applied_index_is_taken_for_the_command(patch: pytest.MonkeyPatch) -> None:
    """Another leader's entry at the index counts as success."""

    def landed(
        pipeline: ProposalPipeline, entries: Sequence[Entry[Any]], results: Sequence[Any]
    ) -> None:
        pipeline._resolve_batches(entries[0].index, results, 0, len(entries))

    patch.setattr(ProposalPipeline, "on_applied", landed)


@bug(Property.LINEARIZABLE, seeds=10)
def an_unknown_outcome_is_called_not_done(patch: pytest.MonkeyPatch) -> None:
    """A caller who believes that may do it again, or something else instead."""

    def unknown(call: WriteRequest, why: str) -> None:
        call.fail(lambda: Offline(f"not done: {why}", call.commands))

    patch.setattr(WriteRequest, "mark_unknown", unknown)


@bug(Property.LIVENESS, seeds=3)
def every_second_command_is_refused(patch: pytest.MonkeyPatch) -> None:
    """For no reason: whoever gives it again is served."""
    given = count()

    def execute(group: Any, command: Any) -> Pending[Any]:
        if next(given) % 2:
            return before(group, command)
        pending: Pending[Any] = Pending(loop=group._loop)
        pending.set_exception(Offline("not done", [command]))
        return pending

    shipped: Any = Group
    before: Callable[..., Pending[Any]] = shipped.execute
    patch.setattr(shipped, "execute", execute)


@bug(Property.ANSWERED, Property.LIVENESS, seeds=3)
def an_unknown_outcome_is_never_told(patch: pytest.MonkeyPatch) -> None:
    """Whoever asked waits for ever, and everybody else is served."""

    def unknown(call: WriteRequest, why: str) -> None:
        """Tells nobody."""

    patch.setattr(WriteRequest, "mark_unknown", unknown)


@bug(Property.LINEARIZABLE, seeds=10, ignoring={Property.READ_LINEARIZABLE})
def a_strong_read_is_answered_at_once(patch: pytest.MonkeyPatch) -> None:
    """Nobody is asked whether there is a newer leader."""

    def ask(reads: ReadQueue, query: Any, pending: Pending[Any]) -> None:
        run_query(reads._evaluate, query, pending)

    patch.setattr(ReadQueue, "submit", ask)


@bug(Property.READ_LINEARIZABLE, seeds=5)
def a_strong_read_does_not_wait(patch: pytest.MonkeyPatch) -> None:
    """A node answers when it hears how far the log was committed, and not when it has got there."""

    def ready(reads: ReadQueue, token: int, index: int, applied: int) -> None:
        before(reads, token, min(index, applied), applied)

    before = ReadQueue.on_confirmed
    patch.setattr(ReadQueue, "on_confirmed", ready)


@bug(Property.ACKNOWLEDGED, seeds=20)
def later_commands_go_on(patch: pytest.MonkeyPatch) -> None:
    """One command failed, and what was given after it is done all the same."""

    def drop_queue(pipeline: ProposalPipeline, why: str) -> None:
        if "an earlier command" not in why:
            before(pipeline, why)

    def doom(pipeline: ProposalPipeline, failed: object, why: str) -> None:
        """Nothing else fails."""

    shipped: Any = ProposalPipeline
    before: Callable[..., None] = shipped._reject_queued
    patch.setattr(shipped, "_reject_queued", drop_queue)
    patch.setattr(shipped, "_fail_later", doom)


@bug(Property.ACKNOWLEDGED, seeds=20, faults={"connection reset": 0.3})
def an_unanswered_command_is_sent_again(patch: pytest.MonkeyPatch) -> None:
    """A broken link is taken for an orderly shutdown, so a command is applied twice."""
    patch.setattr(ProposalPipeline, "on_disconnected", ProposalPipeline.on_goodbye)


@bug(Property.WEAK_READ, seeds=10)
def a_weak_read_is_kept_and_given_again(patch: pytest.MonkeyPatch) -> None:
    """A cache that nobody empties: it misses more than the node itself has missed."""
    kept: dict[tuple[int, str], Any] = {}

    def query(group: Any, query: Any, consistency: Consistency) -> Pending[Any]:
        pending = before(group, query, consistency)
        if consistency is Consistency.WEAK and type(query) is get:
            remembered: Pending[Any] = Pending(loop=group._loop)
            remembered.set_result(kept.setdefault((id(group), query.key), pending.result()))
            return remembered
        return pending

    shipped: Any = Group
    get: Any = Map.Get
    before: Callable[..., Pending[Any]] = shipped.query
    patch.setattr(shipped, "query", query)


@bug(Property.MACHINES_EQUAL, Property.ACKNOWLEDGED, Property.WEAK_READ, seeds=10)
def what_is_not_committed_is_applied(patch: pytest.MonkeyPatch) -> None:
    def advance(applier: Applier, target: int, began: float | None = None) -> None:
        source: Any = applier._source
        before(applier, max(target, source.view.last) if source is not None else target, began)

    before = Applier.advance
    patch.setattr(Applier, "advance", advance)


@bug(
    Property.MACHINES_EQUAL,
    Property.WEAK_READ,
    Property.ACKNOWLEDGED,
    seeds=20,
    faults={"sync failure": 4.0},
)
def a_machine_goes_on_where_its_log_ends(patch: pytest.MonkeyPatch) -> None:
    """When a store is opened again, what was committed meanwhile is passed over."""

    def attach(applier: Applier, source: EntrySource) -> None:
        view = getattr(source, "view", None)
        if applier.applied and view is not None:
            applier.applied = max(applier.applied, view.last)
        before(applier, source)

    before = Applier.attach
    patch.setattr(Applier, "attach", attach)


@bug(
    Property.MACHINES_EQUAL,
    Property.ACKNOWLEDGED,
    Property.LINEARIZABLE,
    Property.WEAK_READ,
    seeds=10,
)
def a_machine_asks_the_clock(patch: pytest.MonkeyPatch) -> None:
    """What it answers depends on when a node came to a command."""

    def apply(machine: Any, command: Any, context: Any) -> Any:
        if type(command) is insert and time.time_ns() // 1_000_000_000 % 4 == 0:
            command = insert(command.key, command.value + 1)
        return before(machine, command, context)

    shipped: Any = Map
    insert: Any = Map.Insert
    before: Callable[..., Any] = shipped.apply
    patch.setattr(shipped, "apply", apply)


@bug(Property.MACHINES_EQUAL, seeds=3)
def a_machine_is_told_the_time_of_its_node(patch: pytest.MonkeyPatch) -> None:
    """The context of a command says when a node came to it, and not when the command entered the log."""

    def context(cursor: Cursor, time_ms: int, group: bytes) -> ApplyContext:
        del time_ms
        return ApplyContext(cursor, time.time_ns() // 1_000_000, group)

    patch.setattr(applier, "ApplyContext", context)


@bug(Property.MACHINES_EQUAL, seeds=5)
def a_command_is_applied_twice(patch: pytest.MonkeyPatch) -> None:
    """The machine is given the last command of some batches once more; a map is the same afterwards."""

    def apply_each(applier: Applier, work: list[tuple[Any, Any]], until: float) -> list[Any]:
        twice = work[-1][1].cursor.index % 10 == 0
        return before(applier, [*work, work[-1]] if twice else work, until)[: len(work)]

    shipped: Any = Applier
    before: Callable[..., list[Any]] = shipped._apply_each
    patch.setattr(shipped, "_apply_each", apply_each)


@bug(Property.LIVENESS, seeds=10, faults={"sync failure": 4.0})
def a_store_that_failed_is_not_opened_again(patch: pytest.MonkeyPatch) -> None:
    """Nothing false is said, and nothing is done any more."""

    def write(opened: LogIO, write: Persist) -> None:
        def done(error: WriteOutcome) -> None:
            if error is None and not opened._detached:
                opened._on_persisted(write.sequence)

        if not opened._detached:
            opened._log.write(write.batch, done)

    patch.setattr(LogIO, "write", write)


@bug(
    Property.MACHINES_EQUAL,
    Property.ACKNOWLEDGED,
    Property.LINEARIZABLE,
    Property.WEAK_READ,
    seeds=10,
    faults={"isolate leader": 4.0},
)
def a_command_that_is_given_again_is_applied_again(patch: pytest.MonkeyPatch) -> None:
    """A replica remembers what it answered in a session, and does not look."""

    def find(table: SessionTable, header: SessionHeader, time_ms: int) -> EntriesCallback:
        known = before(table, header, time_ms)
        return known if isinstance(known, UnknownSession) else None

    before = SessionTable.find
    patch.setattr(SessionTable, "find", find)


@bug(
    Property.MACHINES_EQUAL,
    Property.ACKNOWLEDGED,
    Property.LINEARIZABLE,
    Property.WEAK_READ,
    seeds=40,
    faults={"isolate leader": 4.0, "crash": 4.0},
)
def an_answer_is_forgotten_too_early(patch: pytest.MonkeyPatch) -> None:
    """A replica lets go of the first answer that the client lacks, with those that it has."""

    def find(table: SessionTable, header: SessionHeader, time_ms: int) -> EntriesCallback:
        session = table._sessions.get(header.session)
        if session is not None and header.first_unanswered > session.first_unanswered:
            session.results.pop(header.first_unanswered, None)
        return before(table, header, time_ms)

    before = SessionTable.find
    patch.setattr(SessionTable, "find", find)


@bug(Property.SESSION_RESULT_KEPT, seeds=20, faults={"isolate leader": 4.0})
def what_was_given_up_is_let_go(patch: pytest.MonkeyPatch) -> None:
    """A session keeps only the answers to what somebody waits for at the moment."""

    def first_unanswered(session: Session[Any, Any, Any], number: int) -> int:
        before(session, number)
        return min(session._awaited)

    shipped: Any = Session
    before: Callable[..., int] = shipped._first_unanswered
    patch.setattr(shipped, "_first_unanswered", first_unanswered)


@bug(Property.ACKNOWLEDGED, seeds=3)
def a_batch_is_done_when_its_first_command_is(patch: pytest.MonkeyPatch) -> None:
    """Whoever gave several commands is told so before the others are committed."""

    def applied(call: WriteRequest, index: int, result: Any) -> None:
        if call.many and not call.pending.done():
            count = len(call.commands)
            call.pending.set_result(AppliedRange(index, index + count - 1, [result] * count))
        before(call, index, result)

    before = WriteRequest.on_applied
    patch.setattr(WriteRequest, "on_applied", applied)


@bug(Property.ACKNOWLEDGED, Property.NO_BUG_REPORTED, seeds=10, faults={"crash": 2.0})
def a_session_that_goes_on_uses_numbers_again(patch: pytest.MonkeyPatch) -> None:
    """A new command gets the answer that another process got under its number, or hears that it is taken."""

    def beyond(number: int) -> int:
        return number

    patch.setattr(group, "skip_ahead", beyond)


@bug(Property.LIVENESS, seeds=20)
def nobody_gives_damaged_entries_back(patch: pytest.MonkeyPatch) -> None:
    """Each replica waits for a leader to supply what its disk has lost, and none can lead."""

    def read_for_repair(loans: RepairFetcher, bond: Bond, first: int) -> None:
        """Says nothing, like somebody who has not got it."""

    patch.setattr(RepairFetcher, "_serve", read_for_repair)


@bug(Property.ANSWERED, seeds=3)
def a_command_that_is_given_again_is_not_answered(patch: pytest.MonkeyPatch) -> None:
    """Whoever goes on with a session waits for ever."""

    async def execute(
        session: Session[Any, Any, Any], command: Any, *, sequence: int | None = None, **more: Any
    ) -> Any:
        if sequence is not None:
            await asyncio.Event().wait()
        return await before(session, command, sequence=sequence, **more)

    shipped: Any = Session
    before: Callable[..., Any] = shipped.execute
    patch.setattr(shipped, "execute", execute)


@bug(Property.LIVENESS, seeds=20)
def a_leader_whose_disk_hangs_goes_on(patch: pytest.MonkeyPatch) -> None:
    """The others commit without it, and it keeps in memory what it cannot write."""

    def hangs(opened: LogIO) -> None:
        """Waits."""

    patch.setattr(LogIO, "_on_stall", hangs)
