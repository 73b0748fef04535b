"""Bugs between the consensus core and its callers: log I/O, proposals, reads, sessions and apply."""

import time
from collections.abc import Callable, Iterator, Sequence
from itertools import count
from math import inf
from typing import Any

import pytest

from mosaik.consensus.effects import Persist
from mosaik.errors import Offline
from mosaik.groups.group import Group
from mosaik.machines import ApplyContext, Map
from mosaik.primitives.hard_state import CommitHint
from mosaik.primitives.session_header import SessionHeader
from mosaik.protocol.calls.results import AppliedRange, Consistency, Pending
from mosaik.replica.apply.applier import Applier
from mosaik.replica.apply.replay.executor import ReplayExecutor
from mosaik.replica.bonds.bond import Bond
from mosaik.replica.bonds.connection import SharedConnection
from mosaik.replica.driver import Driver
from mosaik.replica.log.io import LogIO, WriteOutcome
from mosaik.replica.log.open import OpenedLog
from mosaik.replica.log.repair_fetch import RepairFetcher
from mosaik.replica.requests.outcomes import InFlight
from mosaik.replica.requests.owner import Requests
from mosaik.replica.requests.reads import ReadQueue
from mosaik.replica.requests.submission import Submission
from mosaik.replica.sessions.keys.table import KeyTable
from mosaik.replica.sessions.session_table import CachedResult, SessionTable
from tests.planting import returns
from tests.simulation import NetworkQuality, Property, Scenario
from tests.simulation.bugs.bug import bug

__all__: list[str] = []


@bug(Property.DURABLE_ACK, Property.DURABLE_VOTE, Property.DURABLE_TERM, seeds=10)
def failed_write_counts_as_persisted(patch: pytest.MonkeyPatch) -> None:
    """The core is told that a write is durable although it failed."""

    def write(log_io: LogIO, write: Persist) -> None:
        def done(error: WriteOutcome) -> None:
            del error
            if not log_io._detached:
                log_io._on_persisted(write.sequence)

        if not log_io._detached:
            log_io._log.write(write.batch, done)

    patch.setattr(LogIO, "write", write)


@bug(Property.ACKNOWLEDGED, seeds=20, faults={"isolate leader": 4.0})
def proposal_is_matched_by_index_only(patch: pytest.MonkeyPatch) -> None:
    """A command counts as applied when another leader's entry is applied at its index."""

    def on_applied(in_flight: InFlight, first: int, term: int, results: Sequence[Any]) -> None:
        del term
        in_flight._resolve_batches(first, results, is_own_term=True)

    patch.setattr(InFlight, "on_applied", on_applied)


@bug(Property.LINEARIZABLE, seeds=10)
def unknown_outcome_is_reported_as_rejected(patch: pytest.MonkeyPatch) -> None:
    """The caller is told that a command was not applied, although it may be."""

    def mark_unknown(submission: Submission, reason: str) -> None:
        submission.fail(lambda: Offline(f"rejected: {reason}", submission.commands))

    patch.setattr(Submission, "mark_unknown", mark_unknown)


@bug(Property.LIVENESS, seeds=3)
def every_second_command_is_rejected(patch: pytest.MonkeyPatch) -> None:
    """Commands fail for no reason, although a retry succeeds."""
    calls = count()

    def execute(requests: Requests, command: Any, *arguments: Any, **options: Any) -> Pending[Any]:
        if next(calls) % 2:
            return original(requests, command, *arguments, **options)
        pending: Pending[Any] = Pending(loop=requests._loop)
        pending.set_exception(Offline("rejected", [command]))
        return pending

    original = Requests.execute
    patch.setattr(Requests, "execute", execute)


@bug(Property.ANSWERED, Property.LIVENESS, seeds=3)
def unknown_outcome_is_never_reported(patch: pytest.MonkeyPatch) -> None:
    """The affected caller waits forever, while all others are served."""

    def mark_unknown(submission: Submission, reason: str) -> None:
        """Leave the submission pending."""

    patch.setattr(Submission, "mark_unknown", mark_unknown)


@bug(Property.LINEARIZABLE, seeds=10, ignored={Property.READ_LINEARIZABLE})
def strong_read_is_served_locally(patch: pytest.MonkeyPatch) -> None:
    """The node does not ask the leader for a read index."""

    def submit(reads: ReadQueue, query: Any, pending: Pending[Any], evaluate: Any) -> None:
        reads._run(evaluate or reads._evaluate, query, pending)

    patch.setattr(ReadQueue, "submit", submit)


@bug(Property.READ_LINEARIZABLE, seeds=5)
def strong_read_does_not_wait_for_apply(patch: pytest.MonkeyPatch) -> None:
    """The node answers when it has the read index, before it has applied that far."""

    def on_confirmed(reads: ReadQueue, token: int, index: int, applied: int) -> None:
        original(reads, token, min(index, applied), applied)

    original = ReadQueue.on_confirmed
    patch.setattr(ReadQueue, "on_confirmed", on_confirmed)


@bug(Property.ACKNOWLEDGED, seeds=20)
def failure_does_not_cancel_later_commands(patch: pytest.MonkeyPatch) -> None:
    """Commands that were queued behind a failed one are still applied."""

    def keep_commands(*_: object) -> None:
        """Do not fail the later commands."""

    def without_rejecting_queue(method: Callable[..., None]) -> Callable[..., None]:
        def call(*arguments: object) -> None:
            with pytest.MonkeyPatch.context() as inner:
                inner.setattr(InFlight, "reject_queued", keep_commands)
                method(*arguments)

        return call

    patch.setattr(InFlight, "_fail_later", keep_commands)
    for name in ("on_disconnected", "_fail_superseded", "mark_all_unknown"):
        method = getattr(InFlight, name)
        patch.setattr(InFlight, name, without_rejecting_queue(method))


@bug(
    Property.ACKNOWLEDGED,
    seeds=10,
    scenario=Scenario(
        joiners=0,
        clients=8,
        think_seconds=0.05,
        seconds=10.0,
        faults={"connection reset": 0.3},
        network=NetworkQuality(delay_seconds=(0.04, 0.08)),
    ),
)
def forwarded_command_is_resent_after_disconnect(patch: pytest.MonkeyPatch) -> None:
    """A broken link is treated as a graceful shutdown, so a command is applied twice."""
    patch.setattr(InFlight, "on_disconnected", InFlight.on_goodbye)


@bug(Property.LOADED_READ, seeds=5)
def weak_read_does_not_wait_for_the_replay(patch: pytest.MonkeyPatch) -> None:
    """A member answers as soon as it knows how far its log is committed."""

    def load_until(reads: ReadQueue, index: float, *, is_stranded: bool) -> None:
        original(reads, index if index == inf else 0, is_stranded=is_stranded)

    original = ReadQueue.load_until
    patch.setattr(ReadQueue, "load_until", load_until)


@bug(Property.LOADED_READ, seeds=10)
def commit_hint_is_written_only_once(patch: pytest.MonkeyPatch) -> None:
    """A restarted member answers from the state with which it first caught up."""

    def remember(opened: OpenedLog, hint: CommitHint) -> None:
        if not opened.store.marks.commit_hint(opened.identity.group).entry.index:
            original(opened, hint)

    original = OpenedLog.remember
    patch.setattr(OpenedLog, "remember", remember)


@bug(Property.WEAK_READ, seeds=10)
def weak_reads_are_cached(patch: pytest.MonkeyPatch) -> None:
    """The cache is never invalidated, so a read is older than the node's applied state."""
    cache: dict[tuple[int, str], Any] = {}

    def query(group: Any, query: Any, consistency: Consistency) -> Pending[Any]:
        pending = original(group, query, consistency)
        if consistency is Consistency.WEAK and type(query) is get and pending.done():
            cached: Pending[Any] = Pending(loop=group._loop)
            cached.set_result(cache.setdefault((id(group), query.key), pending.result()))
            return cached
        return pending

    target: Any = Group
    get: Any = Map.Get
    original: Callable[..., Pending[Any]] = target.query
    patch.setattr(target, "query", query)


@bug(Property.MACHINES_EQUAL, Property.ACKNOWLEDGED, Property.WEAK_READ, seeds=10)
def uncommitted_entries_are_applied(patch: pytest.MonkeyPatch) -> None:
    """The node applies its whole log, regardless of the commit index."""

    def advance(applier: Applier, target: int, started: float | None = None) -> None:
        source: Any = applier.source
        original(
            applier,
            max(target, source._core.view.last_index) if source is not None else target,
            started,
        )

    original = Applier.advance
    patch.setattr(Applier, "advance", advance)


@bug(
    Property.MACHINES_EQUAL,
    Property.WEAK_READ,
    Property.ACKNOWLEDGED,
    seeds=20,
    faults={"sync failure": 4.0},
)
def applier_skips_entries_after_reopen(patch: pytest.MonkeyPatch) -> None:
    """Entries that were committed while the store was closed are never applied."""

    def attach(applier: Applier, source: Any) -> None:
        if applier.applied:
            applier.applied = max(applier.applied, source._core.view.last_index)
        original(applier, source)

    original = Applier.attach
    patch.setattr(Applier, "attach", attach)


@bug(
    Property.MACHINES_EQUAL,
    Property.ACKNOWLEDGED,
    Property.LINEARIZABLE,
    Property.WEAK_READ,
    seeds=10,
)
def state_machine_reads_local_clock(patch: pytest.MonkeyPatch) -> None:
    """The result of a command depends on when each node applies it."""

    def apply(machine: Any, command: Any, context: Any) -> Any:
        if type(command) is insert and time.time_ns() // 1_000_000_000 % 4 == 0:
            command = insert(command.key, command.value + 1)
        return original(machine, command, context)

    target: Any = Map
    insert: Any = Map.Insert
    original: Callable[..., Any] = target.apply
    patch.setattr(target, "apply", apply)


@bug(Property.MACHINES_EQUAL, seeds=3)
def apply_context_has_local_time(patch: pytest.MonkeyPatch) -> None:
    """The context has the time of the apply instead of the timestamp of the entry."""

    def contexts(executor: Any, entries: Any) -> Iterator[ApplyContext]:
        now_ms = time.time_ns() // 1_000_000
        return (each._replace(time_ms=now_ms) for each in original(executor, entries))

    original = ReplayExecutor._contexts
    patch.setattr(ReplayExecutor, "_contexts", contexts)


@bug(Property.MACHINES_EQUAL, seeds=5)
def command_is_applied_twice(patch: pytest.MonkeyPatch) -> None:
    """The last command of some batches is applied again, which leaves the map unchanged."""

    def apply_each(executor: Any, entries: Any, commands: list[Any], *more: Any) -> list[Any]:
        results = original(executor, entries, commands, *more)
        last = len(results) - 1
        if (entries.first + last) % 10 == 0:
            original(executor, entries.part(last, 1), [commands[last]], 0.0, None)
        return results

    original = ReplayExecutor._apply_each
    patch.setattr(ReplayExecutor, "_apply_each", apply_each)


@bug(Property.LIVENESS, seeds=10, faults={"sync failure": 4.0})
def failed_store_is_not_reopened(patch: pytest.MonkeyPatch) -> None:
    """The node ignores a write error and stalls."""

    def write(log_io: LogIO, write: Persist) -> None:
        def done(error: WriteOutcome) -> None:
            if error is None and not log_io._detached:
                log_io._on_persisted(write.sequence)

        if not log_io._detached:
            log_io._log.write(write.batch, done)

    patch.setattr(LogIO, "write", write)


@bug(
    Property.MACHINES_EQUAL,
    Property.ACKNOWLEDGED,
    Property.LINEARIZABLE,
    Property.WEAK_READ,
    seeds=10,
    faults={"isolate leader": 4.0},
)
def session_retry_is_applied_twice(patch: pytest.MonkeyPatch) -> None:
    """The replica caches session results but does not look them up."""

    def admit(table: SessionTable, header: SessionHeader, index: int, time_ms: int) -> object:
        known = original(table, header, index, time_ms)
        return None if isinstance(known, CachedResult) else known

    original = SessionTable.admit
    patch.setattr(SessionTable, "admit", admit)
    returns(SessionTable.is_repeat, False).plant(patch)


@bug(Property.ACKNOWLEDGED, seeds=3)
def batch_completes_with_its_first_command(patch: pytest.MonkeyPatch) -> None:
    """`execute_many` returns before the remaining commands are committed."""

    def applied(
        submission: Submission, index: int, results: Sequence[Any], **options: bool
    ) -> None:
        if submission._is_whole and not (
            submission.is_feed or submission.wrap or submission.futures[0].done()
        ):
            count = len(submission.commands)
            submission.futures[0].set_result(
                AppliedRange(index, index + count - 1, [results[0]] * count)
            )
        original(submission, index, results, **options)

    original = Submission.on_applied
    patch.setattr(Submission, "on_applied", applied)


@bug(Property.SESSION_RESULT_KEPT, seeds=20, faults={"connection reset": 20.0}, clients=16)
def cached_result_is_dropped_at_once(patch: pytest.MonkeyPatch) -> None:
    """The table records that a command was applied, but not its result."""

    def to_cached(_: SessionTable, results: Sequence[Any], known: object) -> list[bytes]:
        return [b""] * len(results)

    patch.setattr(SessionTable, "_all_to_cached", to_cached)


@bug(
    Property.MACHINES_EQUAL,
    Property.ACKNOWLEDGED,
    Property.LINEARIZABLE,
    Property.WEAK_READ,
    seeds=20,
    faults={"isolate leader": 4.0, "crash": 4.0},
)
def idempotency_key_is_forgotten(patch: pytest.MonkeyPatch) -> None:
    """A command that the next process repeats is applied again."""

    def add(*_: object, **__: object) -> None:
        """Remember nothing."""

    patch.setattr(KeyTable, "add", add)


@bug(Property.LIVENESS, seeds=20, snapshots=False)
def repair_requests_are_ignored(patch: pytest.MonkeyPatch) -> None:
    """Peers do not serve entries to a corrupt replica, so no replica can lead."""

    def serve(fetcher: RepairFetcher, bond: Bond, first: int) -> None:
        """Send no reply."""

    patch.setattr(RepairFetcher, "_serve", serve)


@bug(Property.LIVENESS, seeds=20)
def leader_with_hung_disk_does_not_step_down(patch: pytest.MonkeyPatch) -> None:
    """The followers commit without it, while its unwritten entries pile up in memory."""

    def on_write_slow(driver: Driver, seconds: float) -> None:
        """Keep waiting for the write."""

    patch.setattr(Driver, "_on_write_slow", on_write_slow)


@bug(
    Property.LIVENESS,
    seeds=4,
    scenario=Scenario(companion=True, faults={}, seconds=2, min_commands=10, min_faults=0),
)
def quiescent_group_ignores_silent_connection(patch: pytest.MonkeyPatch) -> None:
    """The followers of a silent leader never wake."""

    def notify_watchers(connection: SharedConnection) -> None:
        """Let the groups sleep."""

    patch.setattr(SharedConnection, "_notify_watchers", notify_watchers)
    patch.setattr(SharedConnection, "_detect_silence", notify_watchers)
