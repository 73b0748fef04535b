"""The applier: it feeds committed entries to the state machine without stalling the event loop.

Theory of operation
-------------------
A restart may replay a million entries, and ten thousand commands may commit at once, while
heartbeats must still go out on time. So entries are applied in chunks, and the applier yields to
the event loop after `SLICE` seconds. It yields even in the middle of a chunk, because expensive
commands may follow cheap ones. The chunk size grows while chunks are fast and shrinks when two in a
row are slow. Only a single slow call of ``apply`` or ``apply_batch`` cannot be split.

Entries come from the core's memory, or from the store in reads of `READ_BYTES`. There is no
read-ahead. The store's thread holds the GIL while it verifies what it has read, and that costs the
event loop more than the overlap would gain.

A chunk is either consecutive commands of one term, or one other entry. Commands stay in columns, as
their runs hold them. The only objects that are built per command are the command, its context and,
in a session, its encoded result. The `Applier` decides what is applied when, and its `_Executor` calls
the machine.

The applier also tracks what a snapshot must say about the applied entries. While the machine is being
restored from a snapshot, the applier is *suspended*.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import repeat
from typing import Any, Final, Protocol

import msgspec

from mosaik._util.logging import RateLimitedLog
from mosaik.consensus import advance_metadata, starts_cluster
from mosaik.errors import ApplyError, CodecError, Rejected, VersionNotInForce
from mosaik.groups.runtime.activity import CommandCounts
from mosaik.groups.runtime.machine.idempotency import limits_after
from mosaik.groups.runtime.machine.session_table import SessionState, SessionTable
from mosaik.groups.runtime.machine.versions.code import MachineCode
from mosaik.groups.runtime.turns import SLICE
from mosaik.machines.calls import preview, text_of
from mosaik.machines.isolation import Isolation
from mosaik.machines.state_machine import ApplyContext, StateMachine, internals_of
from mosaik.machines.values.copying import detach
from mosaik.machines.values.shapes import ATOMS
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.entry import HEADER_SIZE, Entry, EntryKind
from mosaik.primitives.hard_state import LogId, SnapshotMetadata
from mosaik.primitives.machine_record import MachineRecord, machine_record_of
from mosaik.primitives.position import Cursor
from mosaik.primitives.run import runs_of
from mosaik.primitives.session_header import (
    caller_of,
    commands_in_group,
    group_by_session,
    stamp_of,
    unwrap,
    without_stamps,
)

log = logging.getLogger("mosaik.groups")

AnyMachine = StateMachine[Any, Any, Any]

#: Small enough that a chunk's allocations stay below the garbage collector's threshold of 700 objects.
_MAX_CHUNK: Final = 256
#: The most entries to take from the core's memory at once.
_MAX_TAKEN: Final = 1024
#: Seconds from which one call of the machine is logged as slow.
_SLOW_APPLY: Final = 0.1
#: Bytes per read from the store. Verifying them takes the store's thread a few milliseconds at most.
READ_BYTES: Final = 128 * 1024
#: These exceptions are meant for the process. Anything else that a machine raises is an `ApplyError`.
_INTERRUPTS: Final = (KeyboardInterrupt, SystemExit)


class _Commands(msgspec.Struct, gc=False):
    """Consecutive command entries of one term, with one item per entry in each list."""

    first: int
    term: int
    payloads: list[bytes]
    checksums: list[int]
    times_ms: list[int]

    def part(self, start: int, count: int) -> _Commands:
        """Return up to ``count`` entries from position ``start`` on."""
        if not start and count >= len(self.payloads):
            return self
        at = slice(start, start + count)
        columns = self.payloads[at], self.checksums[at], self.times_ms[at]
        return _Commands(self.first + start, self.term, *columns)


def _to_columns(entries: Sequence[Entry[Any]]) -> list[_Commands | Entry[Any]]:
    """Join the consecutive commands of each term, and keep the other entries single."""
    joined: list[_Commands | Entry[Any]] = []
    commands = None
    for run in runs_of(entries):
        if run.kind is not EntryKind.COMMAND:
            joined += map(run.entry, range(run.first, run.last + 1))
            commands = None
            continue
        if commands is None or commands.term != run.term:
            commands = _Commands(run.first, run.term, [], [], [])
            joined.append(commands)
        commands.payloads += run.payloads
        commands.checksums += run.checksums
        commands.times_ms += [run.time_ms] * len(run.payloads)
    return joined


class EntrySource(Protocol):
    """The applier's access to the log."""

    def entries(self, first: int, last: int) -> Sequence[Entry[Any]] | None:
        """Return entries from memory, or None if some of them are not in memory."""
        ...

    def fetch(
        self, first: int, last: int, limit: int, done: Callable[[Sequence[Entry[Any]]], None]
    ) -> None:
        """Read up to ``limit`` bytes of entries from the store, and call ``done`` on the event loop.

        If the first entry was pruned, ``done`` gets no entries.
        """
        ...


class Applier:
    """The component that applies committed entries to a state machine, in order.

    ``on_applied`` receives each chunk's first index, its term, and one result per entry (None unless it
    is a command). ``guard`` runs each turn and handles its exceptions. Nothing is applied after one.
    """

    def __init__(
        self,
        machine: AnyMachine,
        group: bytes,
        on_applied: Callable[[int, int, Sequence[Any]], None],
        guard: Callable[[Callable[[], None]], None],
        counts: CommandCounts | None = None,
        isolation: Isolation | None = None,
    ) -> None:
        self.isolation: Final = isolation or Isolation()
        self._counts = counts or CommandCounts()
        self._machine = machine
        self._group = group
        self.code: Final = MachineCode(machine)
        self.sessions: Final = SessionTable(machine)
        self._executor = _Executor(machine, group, self.code, self.sessions, self.isolation)
        self._on_applied = on_applied
        self._guard = guard
        self._loop = asyncio.get_running_loop()
        self.source: EntrySource | None = None
        self._target = 0
        #: The entries after `applied` that have been read. The first item may be applied in part.
        self._buffer: deque[_Commands | Entry[Any]] = deque()
        self._reading = False
        self._generation = 0
        self._scheduled = self._has_skipped = False
        self.is_stopped = False
        self._chunk, self._was_slow = 64, False
        self.applied = 0
        """The index of the last applied entry."""
        self.checksum = 0
        """That entry's chained checksum, which also covers all earlier entries."""
        self._term = self._time_ms = 0
        self._metadata = SnapshotMetadata()
        self.version = self._metadata.machine.version
        """The machine version in force after the last applied entry."""
        self.applied_bytes = 0
        """The total size of the entries that this applier has applied. It never decreases."""
        self.is_suspended = False
        """True while the machine's state is incomplete, so that it must not be used."""

    @property
    def last_id(self) -> LogId:
        return LogId(self._term, self.applied, self.checksum)

    @property
    def machine_record(self) -> MachineRecord:
        """The newest applied record of the machine's version and schema."""
        return self._metadata.machine

    def metadata(self, cluster_id: bytes) -> SnapshotMetadata:
        """Return the metadata for a snapshot of the applied state."""
        return msgspec.structs.replace(self._metadata, cluster_id=cluster_id, time_ms=self._time_ms)

    def context_at(self, time_ms: int) -> ApplyContext:
        """Return the context of a query: the last applied entry, at ``time_ms`` unless that is earlier."""
        cursor, time_ms = Cursor(self._term, self.applied), max(time_ms, self._time_ms)
        return ApplyContext(cursor, time_ms, self._group, self.checksum, self.version)

    def attach(self, source: EntrySource) -> None:
        self._discard_reads()
        self.source = source

    def detach(self) -> None:
        """Stop reading from the source. The applied state is kept."""
        self._discard_reads()
        self.source = None

    def _discard_reads(self) -> None:
        self._generation += 1
        self._buffer = deque()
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
        self.version = metadata.machine.version
        self.sessions.load(sessions, limits_after(metadata))

    def rewind(self) -> None:
        """Forget the applied entries and the sessions, but do not call the machine."""
        self._move_to(LogId(), SnapshotMetadata(), [])

    def restart(self) -> None:
        """Reset the machine and the session table. Raise `ApplyError` if ``reset()`` raises."""
        self.rewind()
        self.is_suspended = False
        with self._calling("reset", 0):
            self.isolation.run(self._machine.reset)

    @contextmanager
    def _calling(self, method: str, index: int) -> Generator[None]:
        """Turn an exception from a method of the machine into an `ApplyError`."""
        try:
            yield
        except Exception as error:  # Application code may raise anything.
            raise ApplyError(
                f"{type(self._machine).__name__} raised {type(error).__name__} in {method}(): {error}",
                index=index,
            ) from error

    def stop(self) -> None:
        self.is_stopped = True
        self.detach()

    def advance(self, target: int, turn_start: float | None = None) -> None:
        """Apply entries up to ``target``, over several turns if necessary.

        ``turn_start`` is the ``perf_counter`` time at which this turn began, if it has done other work.
        """
        self._has_skipped = False
        if target > self._target and not self.is_suspended:
            self._target = target
        if self._target > self.applied and not self._scheduled:
            self._guard(partial(self._run, turn_start))

    def advance_later(self, target: int, *, may_skip: bool) -> None:
        """Like `advance`, but do not delay the messages and the write that this turn has queued.

        They leave in the next iteration of the loop, so applying starts behind them. That still
        delays a write, because the writer thread needs the GIL before it can sync. A follower
        therefore skips the turn, and applies after it has acknowledged the write.

        Args:
            may_skip: The turn has started a write, whose completion causes another turn, and no
                request is waiting on this node. Two consecutive turns are never skipped.
        """
        if may_skip and not self._has_skipped:
            self._has_skipped = True
        else:
            self._schedule()
            self.advance(target)

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._guard, self._run)

    def _run(self, turn_start: float | None = None) -> None:
        self._scheduled = False
        try:
            self._apply_slice(time.perf_counter() if turn_start is None else turn_start)
        except BaseException:
            # The machine may have applied a part of the chunk, which must not be applied twice.
            self.stop()
            raise

    def _apply_slice(self, turn_start: float) -> None:
        while self.applied < self._target and not self.is_stopped:
            if not self._buffer and not self._fill_buffer():
                return  # A read is in progress.
            first, head, chunk_start = self.applied + 1, self._buffer[0], time.perf_counter()
            if isinstance(head, _Commands):
                results = self._apply_commands(head, chunk_start + SLICE)
            else:
                results = self._apply_other(head)
            if results:
                self._on_applied(first, head.term, results)
            now = time.perf_counter()
            self._resize_chunk(now - chunk_start)
            if now - turn_start > SLICE and self.applied < self._target:
                self._schedule()
                return

    def _resize_chunk(self, seconds: float) -> None:
        # One slow chunk usually means that another thread or process had the CPU meanwhile.
        if seconds > SLICE and self._was_slow:
            self._chunk = max(1, self._chunk // 2)
        elif seconds < SLICE / 2:
            self._chunk = min(2 * self._chunk, _MAX_CHUNK)
        self._was_slow = seconds > SLICE

    def _apply_commands(self, commands: _Commands, until: float) -> list[Any]:
        """Apply one chunk of the buffer's first item, or as much of it as fits before ``until``."""
        start = self.applied + 1 - commands.first
        chunk = commands.part(start, self._chunk)
        results = self._executor.apply(chunk, self.version, until)
        self._counts.record(chunk.first, chunk.times_ms, self._executor.commands, results)
        count = len(results)
        if start + count == len(commands.payloads):
            self._buffer.popleft()
        if not self._metadata.first_command:
            self._metadata = msgspec.structs.replace(self._metadata, first_command=chunk.first)
        self.applied_bytes += HEADER_SIZE * count + sum(map(len, chunk.payloads[:count]))
        self.applied, self.checksum = self.applied + count, chunk.checksums[count - 1]
        self._term, self._time_ms = chunk.term, chunk.times_ms[count - 1]
        return results

    def _apply_other(self, entry: Entry[Any]) -> list[Any]:
        """Apply an entry that is no command. Return no result if that needs another call."""
        metadata = advance_metadata(self._metadata, entry)
        if not self.sessions.keys.change_limits(limits_after(metadata), entry.time_ms):
            return []
        if starts_cluster(self._metadata, entry.index):
            self._start_cluster(entry)
        if (record := machine_record_of(entry)) is not None:
            self._activate(record, entry.index)
        self._buffer.popleft()
        self._metadata = metadata
        self.version = self._metadata.machine.version
        self.applied_bytes += len(entry.sealed)
        self.applied, self.checksum = entry.index, entry.checksum
        self._term, self._time_ms = entry.term, entry.time_ms
        return [None]

    def _fill_buffer(self) -> bool:
        """Take the next entries from memory. Otherwise start a read, and return False."""
        if self.source is None or self._reading:
            return False
        first = self.applied + 1
        entries = self.source.entries(first, min(self._target, self.applied + _MAX_TAKEN))
        if entries:
            self._buffer += _to_columns(entries)
        else:
            self._read(self.source, first)
        return bool(entries)

    def _read(self, source: EntrySource, first: int) -> None:
        self._reading = True
        generation = self._generation

        def done(entries: Sequence[Entry[Any]]) -> None:
            if generation == self._generation:
                self._reading = False
                self._buffer += _to_columns(entries)
                if entries and not self._scheduled:
                    self._guard(self._run)

        source.fetch(first, self._target, READ_BYTES, done)

    def _start_cluster(self, entry: Entry[Any]) -> None:
        """End the sessions of the cluster that this log continues, and notify the machine."""
        self.sessions.start_cluster(entry.time_ms)
        index, configuration = self._metadata.configs[-1]
        # Log time is rounded down to a millisecond.
        origin = (entry.time_ms + 1) * 1000 if index > 1 or configuration.volatile else 0
        fields = entry.cursor, entry.time_ms, self._group, entry.checksum, self.version
        with self._calling("on_new_cluster", entry.index):
            self.isolation.run(self._machine.on_new_cluster, ApplyContext(*fields), origin)

    def _activate(self, record: MachineRecord, index: int) -> None:
        self.code.require(record, f"in the log at index {index}")
        self.isolation.run(self.code.migrate, self.version, record.version, index)
        if record.version > self.version:
            message = "%s: machine version %d is in force from index %d"
            log.info(message, type(self._machine).__name__, record.version, index)


class _Executor:
    """The calls of a state machine for command entries: sessions, decoding, contexts and errors.

    Each method applies entries until the ``perf_counter`` time ``until``, but at least one, and returns
    one result for each entry that it has applied.
    """

    def __init__(
        self,
        machine: AnyMachine,
        group: bytes,
        code: MachineCode,
        sessions: SessionTable,
        isolation: Isolation | None = None,
    ) -> None:
        self._isolated = (isolation or Isolation()).run
        self._machine = machine
        self._group = group
        self._code = code
        self._sessions = sessions
        self._codec = Codec[Any](machine.command_type, strict=True)
        # The default `apply_batch` loops over `apply`. Looping here identifies the entry that raises.
        self._one_by_one = type(machine).apply_batch is AnyMachine.apply_batch
        self._apply_plain = internals_of(machine).apply_plain
        self._limited_log = RateLimitedLog(log)
        #: The machine version in force for the current chunk.
        self._version = 1
        #: The caller of the current group of entries.
        self._caller: str | None = None
        #: The decoded commands of the current chunk, from index `_first`. Other entries have ``...``.
        self.commands: list[Any] = []
        self._first = 0

    def apply(self, chunk: _Commands, version: int, until: float) -> list[Any]:
        """Apply a chunk. Raise `ApplyError` if the machine raises or a command cannot be decoded."""
        self._version = version
        results: list[Any] = []
        self._first, self.commands = chunk.first, [...] * len(chunk.payloads)
        for in_session, count in group_by_session(chunk.payloads):
            entries, stop = chunk.part(len(results), count), len(results) + count
            caller = caller_of(entries.payloads[0])
            self._caller = caller or None
            if in_session:
                results += self._apply_in_session(entries, until)
            elif not stamp_of(entries.payloads[0]):
                results += self._apply_commands(entries, entries.payloads, until)
            elif (refusal := self._sessions.access.refusal(caller)) is not None:
                results += [refusal] * count
            else:
                results += self._apply_commands(entries, without_stamps(entries.payloads), until)
            if len(results) < stop or time.perf_counter() > until:
                break
        return results

    def _apply_in_session(self, entries: _Commands, until: float) -> list[Any]:
        """Apply a group of `group_by_session`, or skip the entries that the session table decides."""
        sessions, skipped = self._sessions, list[Any]()
        for index, payload in enumerate(entries.payloads, entries.first):
            try:
                header, command = unwrap(payload)
            except CodecError as error:
                raise ApplyError(f"entry {index}: {error}", index=index) from error
            assert header is not None
            outcome = sessions.admit(header, index, entries.times_ms[len(skipped)])
            if outcome is None:
                break
            skipped.append(outcome)
            if time.perf_counter() > until:
                return skipped
        else:
            return skipped
        if skipped:
            return skipped  # The next chunk starts with the command that must be applied.
        commands = commands_in_group(entries.payloads) if len(entries.payloads) > 1 else [command]
        encoded: dict[int, bytes] = {}
        results = self._apply_commands(entries, commands, until, encoded)
        if not isinstance(results[0], VersionNotInForce):  # That uses up no sequence number or key.
            time_ms = entries.times_ms[len(results) - 1]
            sessions.record(header, index, time_ms, results, encoded)
        return results

    def _apply_commands(
        self,
        entries: _Commands,
        commands: list[bytes],
        until: float,
        encoded: dict[int, bytes] | None = None,
    ) -> list[Any]:
        """Call the machine. ``encoded`` receives each result but the atoms, before it can be modified."""
        decoded = self._isolated(self._decode, entries.first, commands)  # It runs validators.
        at = entries.first - self._first
        self.commands[at : at + len(decoded)] = decoded
        if self._version < self._code.version:
            # No correct member proposes a command that is too new. Every replica skips it.
            for count, command in enumerate(decoded):
                if (refusal := self._code.refusal(command, self._version)) is not None:
                    if not count:
                        return [refusal]
                    decoded = decoded[:count]
                    break
        if self._one_by_one:
            return self._apply_each(entries, decoded, until, encoded)
        results = self._apply_many(list(zip(decoded, self._contexts(entries), strict=False)))
        self._report_if_slow(decoded, entries.first, until)
        if encoded is not None and not ATOMS.issuperset(map(type, results)):
            encode = self._sessions.codec.encode
            encoded.update(
                (at, encode(it)) for at, it in enumerate(results) if type(it) not in ATOMS
            )
        return results

    def _decode(self, first: int, encoded: Sequence[bytes]) -> list[Any]:
        try:
            return self._codec.decode_all(encoded)
        except CodecError:  # Raise for the culprit.
            return [self._decode_one(index, each) for index, each in enumerate(encoded, first)]

    def _decode_one(self, index: int, encoded: bytes) -> Any:
        try:
            return self._codec.decode(encoded)
        except CodecError as error:
            raise ApplyError(
                f"entry {index} is not a valid command of {type(self._machine).__name__}: "
                f"{error}. Was a command changed, removed or left without @command? Put it back: "
                "the code must keep every command that its log holds.",
                index=index,
            ) from error

    def _contexts(self, entries: _Commands) -> Iterator[ApplyContext]:
        # The constructor of a named tuple is Python code. `tuple.__new__` takes a third of its time.
        new: Callable[..., Any] = vars(tuple)["__new__"]
        indices = range(entries.first, entries.first + len(entries.payloads))
        cursors = map(new, repeat(Cursor), zip(repeat(entries.term), indices))
        group, rest = repeat(self._group), (repeat(self._version), repeat(self._caller))
        fields = zip(cursors, entries.times_ms, group, entries.checksums, *rest, strict=False)
        return map(new, repeat(ApplyContext), fields)

    def _apply_each(
        self,
        entries: _Commands,
        commands: list[Any],
        until: float,
        encoded: dict[int, bytes] | None,
    ) -> list[Any]:
        apply, clock = self._machine.apply, time.perf_counter
        results: list[Any] = []
        try:
            if self._apply_plain is not None:
                results = self._apply_plain(commands)
                if len(results) == len(commands):
                    return results
            contexts = self._contexts(entries.part(len(results), len(commands)))
            for command, context in zip(commands[len(results) :], contexts, strict=False):
                try:
                    result = self._isolated(apply, command, context)
                except Rejected as rejection:
                    result = detach(rejection)
                if encoded is not None and type(result) not in ATOMS:
                    encoded[len(results)] = self._sessions.codec.encode(result)
                results.append(result)
                if clock() > until:
                    self._report_if_slow([command], context.cursor.index, until)
                    break
        except _INTERRUPTS:
            raise
        except BaseException as error:  # Application code may raise even `pytest.fail`.
            at = len(results)
            raise self._apply_error(entries.first + at, commands[at : at + 1], error) from error
        return results

    def _apply_many(self, work: list[tuple[Any, ApplyContext]]) -> list[Any]:
        try:
            results = self._isolated(lambda: list(self._machine.apply_batch(work)))
            if len(results) != len(work):
                raise ValueError(
                    f"apply_batch returned {len(results)} results for {len(work)} commands"
                )
        except _INTERRUPTS:
            raise
        except BaseException as error:  # As in `_apply_each`.
            commands = [command for command, _ in work]
            raise self._apply_error(work[0][1].cursor.index, commands, error) from error
        return results

    def _report_if_slow(self, commands: list[Any], index: int, until: float) -> None:
        """Log the call that has just returned, if it ran far beyond its slice. It began within it."""
        if (seconds := time.perf_counter() - until) > _SLOW_APPLY:
            self._limited_log.warning(
                "%s took %.2f s to apply %s at index %d. That blocks the event loop and its "
                "heartbeats; move slow work out of the state machine",
                type(self._machine).__name__,
                seconds,
                ", ".join(sorted({type(each).__qualname__ for each in commands})),
                index,
            )

    def _apply_error(self, first: int, commands: list[Any], error: BaseException) -> ApplyError:
        last = first + len(commands) - 1
        where = f"entry {first}" if first == last else f"one of the entries {first} to {last}"
        command = f" The command was {preview(commands[0])}." if first == last else ""
        remedy = (
            "apply_batch() must return a Rejected as the command's result, not raise it"
            if isinstance(error, Rejected)
            else "To refuse a command, raise mosaik.Rejected"
        )
        return ApplyError(
            f"{type(self._machine).__name__} raised {type(error).__name__} while it applied "
            f"{where}: {text_of(error)}.{command} {remedy}. Fix the machine on every node and "
            "restart them. The log is intact.",
            index=first,
        )
