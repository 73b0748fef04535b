"""What a chain of committed entries makes of a map, by an applier of its own."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import Any

import msgspec

from mosaik.groups.runtime.session_table import SESSION_MS
from mosaik.machines import Map
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.position import Cursor
from mosaik.primitives.session_header import SessionHeader, SessionOp, unwrap

__all__ = ["Replay"]


class Replay:
    """What a chain of committed entries makes of the map.

    Attributes:
        results: by index, what each command answered.
        told: where each of these commands stands, and the time of its entry.
    """

    def __init__(self, chain: list[Any]) -> None:
        machine: Map[str, int] = Map(str, int)
        decode = msgspec.msgpack.Decoder(machine.command_type).decode
        self.results: dict[int, Any] = {}
        self.told: list[tuple[Cursor, int]] = []
        given = _Given()
        self._values: dict[str, list[tuple[int, int | None]]] = defaultdict(lambda: [(0, None)])
        for entry in chain:
            if entry.kind is not EntryKind.COMMAND:
                continue
            header, payload = unwrap(entry.payload)
            if header is not None and not given.is_first(header, entry.time_ms):
                continue
            self.told.append((Cursor(entry.term, entry.index), entry.time_ms))
            command: Any = decode(payload)
            apply: Callable[..., Any] = machine.apply
            self.results[entry.index] = apply(command, None)
            value = machine.query(Map.Get(command.key))
            self._values[command.key].append((entry.index, value))

    def between(self, key: str, low: int, high: int) -> list[int | None]:
        """The values that a key had from ``low`` to ``high`` applied entries."""
        values = self._values[key]
        at_low = max(number for number, (index, _) in enumerate(values) if index <= low)
        return [value for index, value in values[at_low:] if index <= high or index <= low]

    def state_at(self, index: int) -> dict[str, int]:
        """The whole map after so many entries."""
        state: dict[str, int] = {}
        for key, values in self._values.items():
            latest = [value for at, value in values if at <= index][-1]
            if latest is not None:
                state[key] = latest
        return state


class _Given:
    """What sessions have given, by rules of its own: few as they are, only the log's time ends them."""

    def __init__(self) -> None:
        self._numbers: dict[int, set[int]] = {}
        self._used: dict[int, int] = {}

    def is_first(self, header: SessionHeader, time_ms: int) -> bool:
        """Whether an entry is a command to be done: its session is known, and has not given it before."""
        session = header.session
        # A clock that leaps ages every session.
        known = session in self._used and time_ms - self._used[session] <= SESSION_MS
        if header.op is SessionOp.CLOSE or not (known or header.op is SessionOp.OPEN):
            self._used.pop(session, None)
            return False
        self._used[session] = time_ms
        if header.op is SessionOp.OPEN:
            if not known:
                self._numbers[session] = set()
            return False
        first = header.sequence not in self._numbers[session]
        self._numbers[session].add(header.sequence)
        return first
