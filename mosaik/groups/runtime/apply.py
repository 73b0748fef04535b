"""The applier: it feeds committed entries to the state machine without stalling the event loop.

Theory of operation
-------------------
A restart may replay a million entries, and ten thousand commands may commit at once, while
heartbeats must still go out on time. So entries are applied in chunks, and the applier yields to
the event loop after `SLICE` seconds. It yields even in the middle of a chunk, because expensive
commands may follow cheap ones. The chunk size grows while chunks are fast and shrinks when they are
slow. Only a single slow call of ``apply`` or ``apply_batch`` cannot be split.

Entries come from the core's memory, or from the store in reads of `READ_BYTES`. There is no
read-ahead. The store's thread holds the GIL while it verifies what it has read, and that costs the
event loop more than the overlap would gain.

The applier also tracks what a snapshot must say about the applied entries. While the machine is being
restored from a snapshot, the applier is *suspended*.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from functools import partial
from itertools import groupby
from typing import Any, Final, Protocol

import msgspec

from mosaik.consensus import advance_metadata
from mosaik.errors import ApplyError, CodecError, Rejected, VersionNotInForce
from mosaik.groups.runtime.command_codec import preview
from mosaik.groups.runtime.session_table import (
    SEQUENCE_REUSED,
    CachedResult,
    ResultDiscarded,
    SequenceReused,
    SessionState,
    SessionTable,
    UnknownSession,
    fingerprint,
)
from mosaik.groups.services.machine_code import MachineCode
from mosaik.machines.rejections import detach
from mosaik.machines.state_machine import ApplyContext, StateMachine
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.entry import HEADER_SIZE, Entry, EntryKind
from mosaik.primitives.hard_state import LogId, SnapshotMetadata
from mosaik.primitives.machine_record import MachineRecord, machine_record_of
from mosaik.primitives.position import Cursor
from mosaik.primitives.session_header import SESSION_MARK, SessionOp, unwrap

__all__ = ["READ_BYTES", "Applier", "EntrySource", "apply_session_entry", "is_session_entry"]

log = logging.getLogger("mosaik.groups")

AnyMachine = StateMachine[Any, Any, Any]

#: Seconds of applying before the applier yields to the event loop.
SLICE: Final = 0.001
#: The target duration of one chunk, in seconds.
_CHUNK_SECONDS: Final = 0.0005
#: Small enough that a chunk's allocations stay below the garbage collector's threshold of 700 objects.
_MAX_CHUNK: Final = 128
#: Bytes per read from the store. Verifying them takes the store's thread about a millisecond.
READ_BYTES: Final = 32 * 1024
#: These exceptions are meant for the process. Anything else that a machine raises is an `ApplyError`.
_INTERRUPTS: Final = (KeyboardInterrupt, SystemExit)


def is_session_entry(entry: Entry[Any]) -> bool:
    """Return True if a command entry belongs to a session."""
    sealed = entry.sealed
    return len(sealed) > HEADER_SIZE and sealed[HEADER_SIZE] == SESSION_MARK


def apply_session_entry(
    sessions: SessionTable, entry: Entry[Any], apply: Callable[[Entry[Any], bytes], Any]
) -> CachedResult | ResultDiscarded | UnknownSession | SequenceReused | VersionNotInForce | None:
    """Update the table with a session entry. Call ``apply`` unless the table already has its outcome."""
    try:
        header, payload = unwrap(entry.payload)
    except CodecError as error:
        raise ApplyError(f"entry {entry.index}: {error}", index=entry.index) from error
    assert header is not None
    if header.op is SessionOp.OPEN:
        sessions.open(header.session, entry.time_ms)
        return None
    if header.op is SessionOp.CLOSE:
        sessions.close(header.session)
        return None
    cached = sessions.find(header, entry.time_ms)
    if cached is None:
        result = apply(entry, payload)
        if isinstance(result, VersionNotInForce):
            return result  # Not cached, so the command may be retried after the upgrade.
        cached = CachedResult(entry.index, result, fingerprint(payload))
        sessions.store(header, cached)
    elif isinstance(cached, CachedResult) and cached.command != fingerprint(payload):
        return SEQUENCE_REUSED
    return cached


class EntrySource(Protocol):
    """The applier's access to the log."""

    def entries(self, first: int, last: int) -> Sequence[Entry[Any]] | None:
        """Return entries from memory, or None if some of them are not in memory."""
        ...

    def fetch(
        self, first: int, last: int, limit: int, done: Callable[[list[Entry[Any]]], None]
    ) -> None:
        """Read up to ``limit`` bytes of entries from the store, and call ``done`` on the event loop.

        If the first entry was pruned, ``done`` gets no entries.
        """
        ...


class Applier:
    """The component that applies committed entries to a state machine, in order.

    Args:
        machine: The state machine.
        group: The group id, for the machine's `ApplyContext`.
        on_applied: Called with each chunk of applied entries and their results.
        guard: Runs each turn of applying and handles its exceptions. Nothing is applied after one.
    """

    def __init__(
        self,
        machine: AnyMachine,
        group: bytes,
        on_applied: Callable[[Sequence[Entry[Any]], Sequence[Any]], None],
        guard: Callable[[Callable[[], None]], None],
    ) -> None:
        self._machine = machine
        self.code: Final = MachineCode(machine)
        self.sessions: Final = SessionTable()
        self._group = group
        self._on_applied = on_applied
        self._guard = guard
        self._decode = Codec[Any](machine.command_type, strict=True).decode
        # The default `apply_batch` loops over `apply`. Looping here identifies the entry that raises.
        self._one_by_one = type(machine).apply_batch is AnyMachine.apply_batch
        self._loop = asyncio.get_running_loop()
        self._source: EntrySource | None = None
        self._target = 0
        self._buffer: list[Entry[Any]] = []
        self._reading = False
        self._generation = 0
        self._scheduled = False
        self._stopped = False
        self._chunk = 64
        self.applied = 0
        """The index of the last applied entry."""
        self.checksum = 0
        """That entry's chained checksum, which also covers all earlier entries."""
        self._term = self._time_ms = 0
        self._metadata = SnapshotMetadata()
        self.applied_bytes = 0
        """The total size of the entries that this applier has applied. It never decreases."""
        self.is_suspended = False
        """True while the machine's state is incomplete, so that it must not be used."""

    @property
    def last_id(self) -> LogId:
        """The last applied entry."""
        return LogId(self._term, self.applied, self.checksum)

    @property
    def machine_record(self) -> MachineRecord:
        """The newest applied record of the machine's version and schema."""
        return self._metadata.machine

    @property
    def version(self) -> int:
        """The machine version in force after the last applied entry."""
        return self._metadata.machine.version

    def metadata(self, cluster_id: bytes) -> SnapshotMetadata:
        """Return the metadata for a snapshot of the applied state."""
        return msgspec.structs.replace(self._metadata, cluster_id=cluster_id, time_ms=self._time_ms)

    def attach(self, source: EntrySource) -> None:
        """Read entries from ``source`` from now on."""
        self._discard_reads()
        self._source = source

    def detach(self) -> None:
        """Stop reading from the source. The applied state is kept."""
        self._discard_reads()
        self._source = None

    def _discard_reads(self) -> None:
        self._generation += 1
        self._buffer = []
        self._reading = False
        self._target = 0

    def suspend(self) -> None:
        """Apply nothing until `resume` or `restart`."""
        self._discard_reads()
        self.is_suspended = True

    def resume(self, last: LogId, metadata: SnapshotMetadata, sessions: list[SessionState]) -> None:
        """Continue after ``last``, which the machine has from a snapshot or in its own durable state."""
        self._move_to(last, metadata, sessions)
        self.is_suspended = False

    def _move_to(
        self, last: LogId, metadata: SnapshotMetadata, sessions: list[SessionState]
    ) -> None:
        self._discard_reads()
        self._term, self.applied, self.checksum = last
        self._metadata, self._time_ms = metadata, metadata.time_ms
        self.sessions.load(sessions)

    def rewind(self) -> None:
        """Forget the applied entries and the sessions, but do not call the machine."""
        self._move_to(LogId(), SnapshotMetadata(), [])

    def restart(self) -> None:
        """Reset the machine and the session table. Raise `ApplyError` if ``reset()`` raises."""
        self.rewind()
        self.is_suspended = False
        try:
            self._machine.reset()
        except Exception as error:  # Application code may raise anything.
            raise ApplyError(
                f"{type(self._machine).__name__} raised {type(error).__name__} in reset(): {error}",
                index=0,
            ) from error

    def can_defer(self, command: Any) -> bool:
        """Return `StateMachine.can_defer`. Raise `ApplyError` if that raises."""
        try:
            return not self.is_suspended and self._machine.can_defer(command)
        except Exception as error:  # Application code may raise anything.
            raise ApplyError(
                f"{type(self._machine).__name__} raised {type(error).__name__} in can_defer(): {error}",
                index=self.applied,
            ) from error

    def stop(self) -> None:
        """Stop applying permanently."""
        self._stopped = True
        self.detach()

    def advance(self, target: int, turn_start: float | None = None) -> None:
        """Apply entries up to ``target``, over several turns if necessary.

        Args:
            target: The highest index that may be applied.
            turn_start: The ``perf_counter`` time at which this turn began, if it has already done other
                work.
        """
        if target > self._target and not self.is_suspended:
            self._target = target
        if self._target > self.applied and not self._scheduled:
            self._guard(partial(self._run, turn_start))

    def _run(self, turn_start: float | None = None) -> None:
        self._scheduled = False
        try:
            self._apply_slice(time.perf_counter() if turn_start is None else turn_start)
        except BaseException:
            # The machine may have applied a part of the chunk, which must not be applied twice.
            self.stop()
            raise

    def _apply_slice(self, turn_start: float) -> None:
        while self.applied < self._target and not self._stopped:
            chunk = self._next_chunk()
            if not chunk:
                return  # A read is in progress.
            chunk_start = time.perf_counter()
            results = self._apply(chunk, max(turn_start + SLICE, chunk_start))
            done = chunk[: len(results)]
            self._buffer = chunk[len(results) :] + self._buffer
            self._record(done)
            self._on_applied(done, results)
            now = time.perf_counter()
            if now - chunk_start < _CHUNK_SECONDS / 2:
                self._chunk = min(2 * self._chunk, _MAX_CHUNK)
            elif now - chunk_start > _CHUNK_SECONDS:
                self._chunk = max(1, self._chunk // 2)
            if now - turn_start > SLICE and self.applied < self._target:
                self._scheduled = True
                self._loop.call_soon(self._guard, self._run)
                return

    def _record(self, entries: Sequence[Entry[Any]]) -> None:
        size = 0
        for entry in entries:
            size += len(entry.sealed)
            if entry.kind is not EntryKind.COMMAND or not self._metadata.first_command:
                self._metadata = advance_metadata(self._metadata, entry)
        self.applied_bytes += size
        last = entries[-1]
        self.applied, self.checksum = last.index, last.checksum
        self._term, self._time_ms = last.term, last.time_ms

    def _next_chunk(self) -> list[Entry[Any]]:
        source = self._source
        if source is None:
            return []
        first = self.applied + 1
        if not self._buffer:
            last = min(self._target, self.applied + self._chunk)
            entries = source.entries(first, last)
            if entries:
                return list(entries)
            self._read(first)
            return []
        chunk, self._buffer = self._buffer[: self._chunk], self._buffer[self._chunk :]
        return chunk

    def _read(self, first: int) -> None:
        if self._reading or self._source is None:
            return
        self._reading = True
        generation = self._generation

        def done(entries: list[Entry[Any]]) -> None:
            if generation == self._generation:
                self._reading = False
                self._buffer.extend(entries)
                if entries and not self._scheduled:
                    self._guard(self._run)

        self._source.fetch(first, self._target, READ_BYTES, done)

    def _apply(self, entries: Sequence[Entry[Any]], until: float) -> Sequence[Any]:
        """Apply entries until the time ``until``. Return one result per entry of the applied prefix.

        The result of an entry that is not a command is None.

        Raises:
            ApplyError: The machine raised, or a command cannot be decoded.
        """
        commands = [entry for entry in entries if entry.kind is EntryKind.COMMAND]
        if len(commands) < len(entries):
            # A version record is a chunk of its own, so that one version holds for a whole chunk.
            for count, entry in enumerate(entries):
                if (record := machine_record_of(entry)) is not None:
                    if count:
                        return self._apply(entries[:count], until)
                    self._activate(record, entry.index)
                    return [None]
        if not commands:
            return [None] * len(entries)
        results: list[Any] = []
        for in_session, following in groupby(commands, is_session_entry):
            run = list(following)
            run_results = (
                self._apply_in_sessions(run, until) if in_session else self._apply_run(run, until)
            )
            results += run_results
            if len(run_results) < len(run) or time.perf_counter() > until:
                break
        if len(commands) == len(entries):
            return results
        by_index = {entry.index: result for entry, result in zip(commands, results, strict=False)}
        first_unapplied = (
            commands[len(results)].index if len(results) < len(commands) else self._target + 1
        )
        return [by_index.get(entry.index) for entry in entries if entry.index < first_unapplied]

    def _activate(self, record: MachineRecord, index: int) -> None:
        self.code.require(record, f"in the log at index {index}")
        self.code.migrate(self.version, record.version, index)
        if record.version > self.version:
            message = "%s: machine version %d is in force from index %d"
            log.info(message, type(self._machine).__name__, record.version, index)

    def _apply_run(self, entries: Sequence[Entry[Any]], until: float) -> list[Any]:
        """Apply commands without a session, and return the results of the applied prefix."""
        payloads = [entry.sealed[HEADER_SIZE:] for entry in entries]
        return self._apply_payloads(entries, payloads, until)

    def _apply_in_sessions(self, entries: Sequence[Entry[Any]], until: float) -> list[Any]:
        """Apply session entries, and return the results of the applied prefix."""
        results: list[Any] = []
        for entry in entries:
            results.append(apply_session_entry(self.sessions, entry, self._apply_one))
            if time.perf_counter() > until:
                break
        return results

    def _apply_one(self, entry: Entry[Any], payload: bytes) -> Any:
        return self._apply_payloads([entry], [payload], 0.0)[0]

    def _apply_payloads(
        self, entries: Sequence[Entry[Any]], payloads: Sequence[bytes], until: float
    ) -> list[Any]:
        group, version = self._group, self.version
        decoded = self._decode_all(entries, payloads)
        if version < self.code.version:
            # No correct member proposes a command that is too new. Every replica skips it.
            for count, command in enumerate(decoded):
                if (refusal := self.code.refusal(command, version)) is not None:
                    if not count:
                        return [refusal]
                    entries, decoded = entries[:count], decoded[:count]
                    break
        work = [
            (
                command,
                ApplyContext(
                    Cursor(entry.term, entry.index), entry.time_ms, group, entry.checksum, version
                ),
            )
            for command, entry in zip(decoded, entries, strict=True)
        ]
        return self._apply_each(work, until) if self._one_by_one else self._apply_many(work)

    def _decode_all(self, entries: Sequence[Entry[Any]], payloads: Sequence[bytes]) -> list[Any]:
        commands: list[Any] = []
        try:
            # `extend` appends one by one, so after an error the length identifies the failed entry.
            commands.extend(map(self._decode, payloads))
        except CodecError as error:
            index = entries[len(commands)].index
            raise ApplyError(
                f"entry {index} is not a valid command of {type(self._machine).__name__}: "
                f"{error}. A machine's version must rise whenever its commands change.",
                index=index,
            ) from error
        return commands

    def _apply_each(self, work: list[tuple[Any, ApplyContext]], until: float) -> list[Any]:
        apply, clock = self._machine.apply, time.perf_counter
        results: list[Any] = []
        try:
            for command, context in work:
                try:
                    results.append(apply(command, context))
                except Rejected as rejection:
                    results.append(detach(rejection))
                if clock() > until:
                    break
        except _INTERRUPTS:
            raise
        except BaseException as error:  # Application code may raise even `pytest.fail`.
            raise self._apply_error([work[len(results)]], error) from error
        return results

    def _apply_many(self, work: list[tuple[Any, ApplyContext]]) -> list[Any]:
        try:
            results = list(self._machine.apply_batch(work))
            if len(results) != len(work):
                raise ValueError(
                    f"apply_batch returned {len(results)} results for {len(work)} commands"
                )
        except _INTERRUPTS:
            raise
        except BaseException as error:  # As in `_apply_each`.
            raise self._apply_error(work, error) from error
        return results

    def _apply_error(
        self, work: list[tuple[Any, ApplyContext]], error: BaseException
    ) -> ApplyError:
        first, last = work[0][1].cursor.index, work[-1][1].cursor.index
        where = f"entry {first}" if first == last else f"one of the entries {first} to {last}"
        command = f" The command was {preview(work[0][0])}." if first == last else ""
        remedy = (
            "apply_batch() must return a Rejected as the command's result, not raise it"
            if isinstance(error, Rejected)
            else "To refuse a command, raise mosaik.Rejected"
        )
        return ApplyError(
            f"{type(self._machine).__name__} raised {type(error).__name__} while it applied "
            f"{where}: {error}.{command} {remedy}. Fix the machine on every node and restart "
            "them. The log is intact.",
            index=first,
        )
