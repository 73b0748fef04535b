"""The base classes that skip duplicate commands and apply the others to the state machine.

A retried command runs only once, because the `SessionTable` remembers which sequence numbers and idempotency
keys were used.

`Executor` decides which commands run. That decision is the same on every replica, and on the leader
of a `Machine` when it runs commands ahead of their commit. `ReplicaExecutor` adds what a
`MachineKind` does with the entries that are not commands.
"""

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from itertools import repeat
from typing import Any

from mosaik.errors import ApplyError, CodecError, VersionNotInForce
from mosaik.primitives.entry import Entry
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.primitives.position import Cursor
from mosaik.primitives.session_header import (
    KEYED_PREFIX,
    SessionHeader,
    SessionRun,
    caller_of,
    commands_in_runs,
    count_without_session,
    session_runs,
    stamp_of,
    unwrap,
)
from mosaik.replica.apply.columns import Commands
from mosaik.replica.sessions.session_table import SessionTable
from mosaik.state_machine.protocol.calls import text_of
from mosaik.state_machine.protocol.state_machine import ApplyContext


class Executor(ABC):
    """Applies command entries, but skips those that the session table finds to be retries or refuses.

    A subclass runs the remaining commands in `_apply_commands`. Each method applies entries until the
    ``perf_counter`` time ``until``, but at least one, and returns one result for each entry that it has
    applied.
    """

    def __init__(self, group: bytes, sessions: SessionTable) -> None:
        self._group = group
        self._sessions = sessions
        #: The machine version in force for the current chunk.
        self._version = 1
        #: The caller of the commands that are being applied, and their runs if they are in sessions.
        self._caller: str | None = None
        self._runs: list[SessionRun] = []
        #: The idempotency key that the current command uses up, unless `_apply_commands` clears this.
        self._key = b""

    def apply(self, chunk: Commands, version: int, until: float) -> list[Any]:
        """Apply consecutive command entries under the machine ``version``, and return their results.

        Stop early at the ``perf_counter`` time ``until``. Raise `ApplyError` if the machine raises or a
        command cannot be decoded.
        """
        self._version = version
        results: list[Any] = []
        while True:
            results += self._apply_next(chunk, len(results), until)
            if len(results) == len(chunk.payloads) or self._must_yield(until):
                return results

    def _must_yield(self, until: float) -> bool:
        return time.perf_counter() > until

    def _apply_next(self, chunk: Commands, start: int, until: float) -> list[Any]:
        """Apply the entries from ``start`` on that one call of `_apply_commands` can handle together."""
        payloads = chunk.payloads[start:]
        stamp = stamp_of(payloads[0])
        caller = caller_of(stamp) if stamp else ""
        self._caller = caller or None
        if payloads[0].startswith(KEYED_PREFIX, len(stamp)):  # It can share no call.
            return self._apply_single(chunk.part(start, 1), until)
        runs = session_runs(payloads, stamp)
        self._runs, count = self._sessions.take_expected(runs, caller, chunk.times_ms[-1])
        if count:
            return self._apply_runs(chunk.part(start, count), stamp, until)
        count = count_without_session(payloads, stamp)
        if not count:
            return self._apply_single(chunk.part(start, 1), until)
        entries = chunk.part(start, count)
        if not stamp:
            return self._apply_commands(entries, entries.payloads, until)
        if (refusal := self._sessions.access.refusal(caller)) is not None:
            return [refusal] * count
        commands = [each[len(stamp) :] for each in entries.payloads]
        return self._apply_commands(entries, commands, until)

    def _apply_runs(self, entries: Commands, stamp: bytes, until: float) -> list[Any]:
        """Apply consecutive commands that are known to be new, and record their results for later retries.

        Each of them has the next sequence number of its caller's session.
        """
        encoded: dict[int, bytes] = {}
        commands = commands_in_runs(entries.payloads, stamp)
        results = self._apply_commands(entries, commands, until, encoded)
        if isinstance(results[0], VersionNotInForce):
            # The command did not run, so a retry may reuse its sequence number. Its session still counts
            # as active, as it would if `_apply_single` had handled the entry.
            header, _ = _unwrap_first(entries)
            self._sessions.admit(header, entries.first, entries.times_ms[0])
        else:
            self._sessions.record_runs(
                self._runs, entries.first, entries.times_ms, results, encoded
            )
        return results

    def _apply_single(self, entry: Commands, until: float) -> list[Any]:
        """Apply one command that may be a retry, and return a list with its result.

        The command does not run if the session table already has its outcome, such as an earlier result.
        """
        header, command = _unwrap_first(entry)
        outcome = self._sessions.admit(header, entry.first, entry.times_ms[0])
        if outcome is not None:
            return [outcome]
        self._runs = [SessionRun(header.session, header.first_unanswered, header.sequence, 1)]
        encoded: dict[int, bytes] = {}
        self._key = header.key
        results = self._apply_commands(entry, [command], until, encoded)
        if self._key != header.key:
            header = header._replace(key=b"")
        self._key = b""
        if not isinstance(results[0], VersionNotInForce):  # That uses up no sequence number or key.
            self._sessions.record(header, entry.first, entry.times_ms[0], results, encoded)
        return results

    @abstractmethod
    def _apply_commands(
        self,
        entries: Commands,
        commands: list[bytes],
        until: float,
        encoded: dict[int, bytes] | None = None,
    ) -> list[Any]:
        """Run encoded commands, which have passed the check for duplicates, and return their results.

        If a result is a `VersionNotInForce`, it must be the only result. ``encoded`` receives the
        encoding of each result that is not a plain number, string or None, by the result's
        position.
        """

    def _contexts(self, entries: Commands) -> Iterator[ApplyContext]:
        # The constructor of a named tuple is Python code. `tuple.__new__` takes a third of its time.
        new: Callable[..., Any] = vars(tuple)["__new__"]
        indices = range(entries.first, entries.first + len(entries.payloads))
        cursors = map(new, repeat(Cursor), zip(repeat(entries.term), indices))
        group, rest = repeat(self._group), (repeat(self._version), repeat(self._caller))
        fields = zip(cursors, entries.times_ms, group, entries.checksums, *rest, strict=False)
        return map(new, repeat(ApplyContext), fields)


class ReplicaExecutor(Executor):
    """Applies committed entries on a replica. The `Applier` decides when, and calls it in log order."""

    @abstractmethod
    def start_cluster(self, context: ApplyContext, origin: int) -> None:
        """Apply the first entry of a cluster. See `StateMachine.on_new_cluster` for the arguments."""

    @abstractmethod
    def apply_other(self, entry: Entry[Any], old_version: int, new_version: int) -> None:
        """Apply an entry that is not a command, given the machine versions in force before and after it."""

    def enforce(self, spec: MachineSpec) -> None:
        """Apply all later entries under ``spec``."""

    def is_prepared(self, version: int) -> bool:
        """Return True if the state can serve calls of this machine version without a further migration."""
        return True

    def discard_partial(self) -> None:
        """Discard a migration that spans several entries, if only its first entries were applied."""

    async def wait_until_whole(self) -> None:
        """Wait until no migration that spans several entries is partly applied."""


@contextmanager
def calling(machine: object, method: str, index: int) -> Generator[None]:
    """Turn an exception from a method of the machine into an `ApplyError`."""
    try:
        yield
    except Exception as error:  # Application code may raise anything.
        raise ApplyError(
            f"{type(machine).__name__} raised {type(error).__name__} in {method}(): {text_of(error)}",
            index=index,
        ) from error


def _unwrap_first(entries: Commands) -> tuple[SessionHeader, bytes]:
    try:
        header, command = unwrap(entries.payloads[0])
    except CodecError as error:
        raise ApplyError(f"entry {entries.first}: {error}", index=entries.first) from error
    assert header is not None
    return header, command
