"""Feeds committed entries to the state machine without ever holding up the event loop.

Theory of operation
-------------------
A million entries may have to be replayed, and ten thousand commands may commit at once, while
heartbeats have to go out every few milliseconds. So entries are applied in chunks, and after `SLICE`
seconds the loop gets its turn, also in the middle of a chunk: what follows cheap commands may be expensive.
A chunk grows while it is cheap and shrinks when it is not; one single slow `apply`, or `apply_batch`, is all
that cannot be divided. Entries come from consensus' memory, or in reads of
`READ_BYTES` from the store's thread. Nothing is read ahead: the thread verifies what it reads, and while
it does so it keeps the interpreter from the event loop, which costs more than the overlap gains.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from functools import partial
from itertools import groupby
from typing import Any, Final, Protocol

from mosaik.errors import ApplyError, CodecError
from mosaik.groups.runtime.session_table import (
    SEQUENCE_REUSED,
    CachedResult,
    ResultDiscarded,
    SequenceReused,
    SessionTable,
    UnknownSession,
    fingerprint,
)
from mosaik.machines.machine import ApplyContext, StateMachine
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.entry import HEADER_SIZE, Entry, EntryKind
from mosaik.primitives.position import Cursor
from mosaik.primitives.session_header import SESSION_MARK, SessionOp, unwrap

__all__ = ["Applier", "EntrySource"]

AnyMachine = StateMachine[Any, Any, Any]

#: Seconds of applying before the event loop gets a turn.
SLICE: Final = 0.001
#: A chunk should take about so many seconds.
_CHUNK_SECONDS: Final = 0.0005
#: Few enough that what a chunk allocates does not set off a garbage collection (700 objects).
_MAX_CHUNK: Final = 128
#: Sealed bytes in one read from the store: a millisecond's work for the thread that verifies them.
READ_BYTES: Final = 32 * 1024
#: What a machine raises is its own, but for these: they are meant for the process.
_INTERRUPTS: Final = (KeyboardInterrupt, SystemExit)


def _is_session_entry(entry: Entry[Any]) -> bool:
    sealed = entry.sealed
    return len(sealed) > HEADER_SIZE and sealed[HEADER_SIZE] == SESSION_MARK


class EntrySource(Protocol):
    """Where entries come from."""

    def entries(self, first: int, last: int) -> list[Entry[Any]] | None:
        """Entries from memory; None when not all of them are there."""
        ...

    def fetch(
        self, first: int, last: int, limit: int, done: Callable[[list[Entry[Any]]], None]
    ) -> None:
        """Reads entries from the store and calls ``done`` on the event loop."""
        ...


class Applier:
    """Keeps a state machine up to date.

    Args:
        machine: what entries are applied to.
        group: the group's id, for the machine's context.
        landed: is called with each chunk of applied entries and the results beside them.
        guard: runs each turn of applying, and hears of what it raises; nothing is applied after that.
    """

    def __init__(
        self,
        machine: AnyMachine,
        group: bytes,
        on_applied: Callable[[Sequence[Entry[Any]], Sequence[Any]], None],
        guard: Callable[[Callable[[], None]], None],
    ) -> None:
        self._machine = machine
        self._sessions: Final = SessionTable()
        self._group = group
        self._on_applied = on_applied
        self._guard = guard
        self._decode = Codec[Any](machine.command_type).decode
        # The default loops over `apply`; doing it here names the very entry that raised.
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
        """The last index that was applied."""
        self.checksum = 0
        """Its checksum, which vouches for all before it."""

    def attach(self, source: EntrySource) -> None:
        """Entries come from here from now on."""
        self._discard_reads()
        self._source = source

    def detach(self) -> None:
        """There is no source; what was applied stays."""
        self._discard_reads()
        self._source = None

    def _discard_reads(self) -> None:
        self._generation += 1
        self._buffer = []
        self._reading = False
        self._target = 0

    def restart(self) -> None:
        """Begins again with an empty machine.

        Raises:
            ApplyError: it could not be emptied.
        """
        self._discard_reads()
        self.applied = self.checksum = 0
        self._sessions.clear()
        try:
            self._machine.reset()
        except Exception as error:  # it is the application's, and may raise anything
            raise ApplyError(
                f"{type(self._machine).__name__} raised {type(error).__name__} in reset(): {error}",
                index=0,
            ) from error

    def stop(self) -> None:
        """Applies nothing more."""
        self._stopped = True
        self.detach()

    def advance(self, target: int, began: float | None = None) -> None:
        """Entries up to ``target`` may be applied.

        Args:
            began: when the event loop's present turn began, if something else was done in it.
        """
        if target > self._target:
            self._target = target
        if self._target > self.applied and not self._scheduled:
            self._guard(partial(self._run, began))

    def _run(self, began: float | None = None) -> None:
        self._scheduled = False
        try:
            self._apply_some(time.perf_counter() if began is None else began)
        except BaseException:
            # The machine may have applied a part of the chunk, and must not see it again.
            self.stop()
            raise

    def _apply_some(self, began: float) -> None:
        while self.applied < self._target and not self._stopped:
            chunk = self._next_chunk()
            if not chunk:
                return  # a read is under way
            started = time.perf_counter()
            results = self._apply(chunk, max(began + SLICE, started))
            done = chunk[: len(results)]
            self._buffer = chunk[len(results) :] + self._buffer
            self.applied, self.checksum = done[-1].index, done[-1].checksum
            self._on_applied(done, results)
            now = time.perf_counter()
            if now - started < _CHUNK_SECONDS / 2:
                self._chunk = min(2 * self._chunk, _MAX_CHUNK)
            elif now - started > _CHUNK_SECONDS:
                self._chunk = max(1, self._chunk // 2)
            if now - began > SLICE and self.applied < self._target:
                self._scheduled = True
                self._loop.call_soon(self._guard, self._run)
                return

    def _next_chunk(self) -> list[Entry[Any]]:
        source = self._source
        if source is None:
            return []
        first = self.applied + 1
        if not self._buffer:
            last = min(self._target, self.applied + self._chunk)
            entries = source.entries(first, last)
            if entries:
                return entries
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
                if not self._scheduled:
                    self._guard(self._run)

        self._source.fetch(first, self._target, READ_BYTES, done)

    def _apply(self, entries: Sequence[Entry[Any]], until: float) -> Sequence[Any]:
        """The results beside the entries, or beside the first of them when the time is over; None beside
        those that are not commands.

        Raises:
            ApplyError: the machine raised, or an entry is not a command that it knows.
        """
        commands = [entry for entry in entries if entry.kind is EntryKind.COMMAND]
        if not commands:
            return [None] * len(entries)
        results: list[Any] = []
        for in_session, following in groupby(commands, _is_session_entry):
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

    def _apply_run(self, entries: Sequence[Entry[Any]], until: float) -> list[Any]:
        """The results of commands, or of the first of them."""
        payloads = [entry.sealed[HEADER_SIZE:] for entry in entries]
        return self._apply_payloads(entries, payloads, until)

    def _apply_in_sessions(self, entries: Sequence[Entry[Any]], until: float) -> list[Any]:
        """The answers to commands of sessions, or to the first of them."""
        results: list[Any] = []
        for entry in entries:
            results.append(self._apply_session_entry(entry))
            if time.perf_counter() > until:
                break
        return results

    def _apply_session_entry(
        self, entry: Entry[Any]
    ) -> CachedResult | ResultDiscarded | UnknownSession | SequenceReused | None:
        """The answer to a session's command, which may have been applied before; see `SessionTable`."""
        sessions, time_ms = self._sessions, entry.time_ms
        try:
            header, payload = unwrap(entry.payload)
        except CodecError as error:
            raise ApplyError(f"entry {entry.index}: {error}", index=entry.index) from error
        assert header is not None
        if header.op is SessionOp.OPEN:
            sessions.open(header.session, time_ms)
            return None
        if header.op is SessionOp.CLOSE:
            sessions.close(header.session)
            return None
        cached = sessions.find(header, time_ms)
        if cached is None:
            (result,) = self._apply_payloads([entry], [payload], 0.0)
            cached = CachedResult(entry.index, result, fingerprint(payload))
            sessions.store(header, cached)
        elif isinstance(cached, CachedResult) and cached.command != fingerprint(payload):
            return SEQUENCE_REUSED
        return cached

    def _apply_payloads(
        self, entries: Sequence[Entry[Any]], payloads: Sequence[bytes], until: float
    ) -> list[Any]:
        group = self._group
        decoded = self._decode_all(entries, payloads)
        work = [
            (command, ApplyContext(Cursor(entry.term, entry.index), entry.time_ms, group))
            for command, entry in zip(decoded, entries, strict=True)
        ]
        return self._apply_each(work, until) if self._one_by_one else self._apply_many(work)

    def _decode_all(self, entries: Sequence[Entry[Any]], payloads: Sequence[bytes]) -> list[Any]:
        commands: list[Any] = []
        try:
            # Extended one by one, so that its length says which one failed.
            commands.extend(map(self._decode, payloads))
        except CodecError as error:
            index = entries[len(commands)].index
            raise ApplyError(
                f"entry {index} is not a command that {type(self._machine).__name__} knows: "
                f"{error}. Its signature() has to change when its commands do.",
                index=index,
            ) from error
        return commands

    def _apply_each(self, work: list[tuple[Any, ApplyContext]], until: float) -> list[Any]:
        apply, clock = self._machine.apply, time.perf_counter
        results: list[Any] = []
        try:
            for command, context in work:
                results.append(apply(command, context))
                if clock() > until:
                    break
        except _INTERRUPTS:
            raise
        except BaseException as error:  # the application's may be anything, `pytest.fail` even
            index = work[len(results)][1].cursor.index
            raise self._apply_error(index, index, error) from error
        return results

    def _apply_many(self, work: list[tuple[Any, ApplyContext]]) -> list[Any]:
        first, last = work[0][1].cursor.index, work[-1][1].cursor.index
        try:
            results = self._machine.apply_batch(work)
            if len(results) != len(work):
                raise ValueError(
                    f"apply_batch gave {len(results)} results for {len(work)} commands"
                )
        except _INTERRUPTS:
            raise
        except BaseException as error:  # as above
            raise self._apply_error(first, last, error) from error
        return results

    def _apply_error(self, first: int, last: int, error: BaseException) -> ApplyError:
        where = f"entry {first}" if first == last else f"one of the entries {first} to {last}"
        return ApplyError(
            f"{type(self._machine).__name__} raised {type(error).__name__} while it applied {where}: "
            f"{error}. A machine must answer every committed command, with an error value if need be: "
            "correct its apply() at every node, and start them again; the log is kept.",
            index=first,
        )
