"""The admission of commands, which is the same at the leader's tip and on every replica."""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from itertools import repeat
from typing import Any

from mosaik.errors import ApplyError, CodecError, VersionNotInForce
from mosaik.groups.runtime.machine.executors.columns import Commands
from mosaik.groups.runtime.machine.session_table import SessionTable
from mosaik.machines.state_machine import ApplyContext
from mosaik.primitives.position import Cursor
from mosaik.primitives.session_header import (
    SessionHeader,
    caller_of,
    commands_in_group,
    group_by_session,
    stamp_of,
    unwrap,
    without_stamps,
)


class Executor(ABC):
    """Passes entries through a session table, and the admitted commands to `_apply_commands`.

    Each method applies entries until the ``perf_counter`` time ``until``, but at least one, and returns
    one result for each entry that it has applied.
    """

    def __init__(self, group: bytes, sessions: SessionTable) -> None:
        self._group = group
        self._sessions = sessions
        #: The machine version in force for the current chunk.
        self._version = 1
        #: The caller of the current group of entries, and the session header of its first entry.
        self._caller: str | None = None
        self._header: SessionHeader | None = None

    def apply(self, chunk: Commands, version: int, until: float) -> list[Any]:
        """Apply a chunk. Raise `ApplyError` if the machine raises or a command cannot be decoded."""
        self._version = version
        results: list[Any] = []
        for in_session, count in group_by_session(chunk.payloads):
            entries, stop = chunk.part(len(results), count), len(results) + count
            caller = caller_of(entries.payloads[0])
            self._caller = caller or None
            self._header = None
            if in_session:
                results += self._apply_in_session(entries, until)
            elif not stamp_of(entries.payloads[0]):
                results += self._apply_commands(entries, entries.payloads, until)
            elif (refusal := self._sessions.access.refusal(caller)) is not None:
                results += [refusal] * count
            else:
                results += self._apply_commands(entries, without_stamps(entries.payloads), until)
            if len(results) < stop or self._must_yield(until):
                break
        return results

    def _must_yield(self, until: float) -> bool:
        return time.perf_counter() > until

    def _apply_in_session(self, entries: Commands, until: float) -> list[Any]:
        """Apply a group of `group_by_session`, but skip the entries that the session table decides."""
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
        if skipped:  # Go on, because admitting the next entry has already changed the table.
            entries = entries.part(len(skipped), len(entries.payloads))
        commands = commands_in_group(entries.payloads) if len(entries.payloads) > 1 else [command]
        self._header = header
        encoded: dict[int, bytes] = {}
        results = self._apply_commands(entries, commands, until, encoded)
        if not isinstance(results[0], VersionNotInForce):  # That uses up no sequence number or key.
            time_ms = entries.times_ms[len(results) - 1]
            sessions.record(header, index, time_ms, results, encoded)
        return skipped + results

    @abstractmethod
    def _apply_commands(
        self,
        entries: Commands,
        commands: list[bytes],
        until: float,
        encoded: dict[int, bytes] | None = None,
    ) -> list[Any]:
        """Return the results of admitted commands. A `VersionNotInForce` must be the only one.

        ``encoded`` receives the encoding of each result but the atoms, by its position.
        """

    def _contexts(self, entries: Commands) -> Iterator[ApplyContext]:
        # The constructor of a named tuple is Python code. `tuple.__new__` takes a third of its time.
        new: Callable[..., Any] = vars(tuple)["__new__"]
        indices = range(entries.first, entries.first + len(entries.payloads))
        cursors = map(new, repeat(Cursor), zip(repeat(entries.term), indices))
        group, rest = repeat(self._group), (repeat(self._version), repeat(self._caller))
        fields = zip(cursors, entries.times_ms, group, entries.checksums, *rest, strict=False)
        return map(new, repeat(ApplyContext), fields)
