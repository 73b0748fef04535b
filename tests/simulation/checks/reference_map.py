"""A reference implementation of command application, independent of the production applier."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from mosaik.groups.runtime.machine.session_table import SESSION_MS
from mosaik.machines import Map
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.machine_record import MachineRecord
from mosaik.primitives.position import Cursor
from mosaik.primitives.session_header import SessionHeader, SessionOp, unwrap
from tests.simulation.checks.versions import newest_record

__all__ = ["ReferenceMap"]


class ReferenceMap:
    """Every state that a map passes through when a committed log is applied to it.

    Attributes:
        results: The result of each applied command, by log index.
        positions: The cursor, timestamp in milliseconds, checksum and machine version of each
            applied command.
    """

    def __init__(self, committed: Iterable[Entry[Any]]) -> None:
        machine: Map[str, int] = Map(str, int)
        decode = msgspec.msgpack.Decoder(machine.command_type).decode
        self.results: dict[int, Any] = {}
        self.positions: list[tuple[Cursor, int, int, int]] = []
        sessions = _ReferenceSessions()
        #: By key: the index of each command on it, and the value after that command.
        self._versions: dict[str, list[tuple[int, int | None]]] = defaultdict(lambda: [(0, None)])
        record = MachineRecord()
        for entry in committed:
            if entry.kind is not EntryKind.COMMAND:
                record = newest_record([entry], record)
                continue
            header, payload = unwrap(entry.payload)
            if header is not None and not sessions.admit(header, entry.time_ms):
                continue
            self.positions.append((entry.cursor, entry.time_ms, entry.checksum, record.version))
            command: Any = decode(payload)
            apply: Callable[..., Any] = machine.apply
            self.results[entry.index] = apply(command, None)
            value = machine.query(Map.Get(command.key))
            self._versions[command.key].append((entry.index, value))

    def values_between(self, key: str, low: int, high: int) -> list[int | None]:
        """Return the values that a key had at the applied indexes from `low` to `high`."""
        versions = self._versions[key]
        start = max(position for position, (index, _) in enumerate(versions) if index <= low)
        return [value for index, value in versions[start:] if index <= max(low, high)]

    def state_at(self, applied_index: int) -> dict[str, int]:
        """Return the content of the map at an applied index."""
        state: dict[str, int] = {}
        for key, versions in self._versions.items():
            latest = [value for index, value in versions if index <= applied_index][-1]
            if latest is not None:
                state[key] = latest
        return state


class _ReferenceSessions:
    """A simple session table. A run opens few sessions, so they expire by age and never by count."""

    def __init__(self) -> None:
        self._sequences: dict[int, set[int]] = {}
        self._last_used_ms: dict[int, int] = {}

    def admit(self, header: SessionHeader, time_ms: int) -> bool:
        """Process a session entry. Return whether it is a new command of an open session."""
        session = header.session
        # A forward jump of the leader's clock ages every session.
        last_used = self._last_used_ms.get(session)
        is_open = last_used is not None and time_ms - last_used <= SESSION_MS
        if header.op is SessionOp.CLOSE or not (is_open or header.op is SessionOp.OPEN):
            self._last_used_ms.pop(session, None)
            return False
        self._last_used_ms[session] = time_ms
        if header.op is SessionOp.OPEN:
            if not is_open:
                self._sequences[session] = set()
            return False
        is_new = header.sequence not in self._sequences[session]
        self._sequences[session].add(header.sequence)
        return is_new
