"""What clients did and saw: a history of operations, each with its beginning and its end."""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from typing import Any, Final, NamedTuple

__all__ = ["UNKNOWN", "History", "Operation", "Unknown"]


class Unknown:
    """The output of an operation whose outcome nobody knows. There is one, and a copy of it is it."""

    def __repr__(self) -> str:
        return "unknown"

    def __reduce__(self) -> str:
        return "UNKNOWN"


UNKNOWN: Final = Unknown()


class Operation(NamedTuple):
    """One operation of one client.

    Attributes:
        key: what it was done to; operations on different keys know nothing of each other.
        input: what was asked for.
        output: what was answered; of one that has no end nobody knows, whatever stands here (`UNKNOWN`).
        call: when it began, on any clock that all operations of a history share.
        ended: when it was answered; None when it was not. It may then take effect at any time after its
            call, or never.
        client: who did it, for people.
        entry: the index of its entry in the log, as its client was told; None when it was not told. Commands
            on one key took effect in the order of the log.
    """

    key: Hashable
    input: Any
    output: Any
    call: float
    ended: float | None
    client: Hashable = None
    entry: int | None = None

    def __str__(self) -> str:
        span = f"{self.call:g}-" + ("" if self.ended is None else f"{self.ended:g}")
        who = "" if self.client is None else f"{self.client}: "
        where = "" if self.entry is None else f" (entry {self.entry})"
        return f"[{span}] {who}{self.key!r} {self.input} -> {self.output}{where}"


class History:
    """Records operations while they happen.

    `begin` and exactly one of `end`, `lose` and `drop` are called for each. One that nobody ended is open: it
    counts as unknown.
    """

    def __init__(self) -> None:
        self._clock = 0
        self._open: dict[int, Operation] = {}
        self._closed: list[Operation] = []

    def __len__(self) -> int:
        return len(self._open) + len(self._closed)

    def __iter__(self) -> Iterator[Operation]:
        return iter(self.operations())

    def mark(self) -> int:
        """This moment, on the history's clock: for noting when faults came and went."""
        # A counter is all that is needed of a clock: it tells which of two events came first.
        self._clock += 1
        return self._clock

    def begin(self, key: Hashable, input_: Any, *, client: Hashable = None) -> int:
        """An operation begins; answers the number by which it is ended."""
        number = self.mark()
        self._open[number] = Operation(key, input_, UNKNOWN, number, None, client)
        return number

    def end(self, number: int, output: Any, *, entry: int | None = None) -> None:
        """It was answered; a command, perhaps, with its place in the log."""
        operation = self._open.pop(number)
        self._closed.append(operation._replace(output=output, ended=self.mark(), entry=entry))

    def mark_unknown(self, number: int) -> None:
        """Its outcome is unknown: it stays open for ever."""
        self._closed.append(self._open.pop(number))

    def discard(self, number: int) -> None:
        """It was certainly not done."""
        del self._open[number]

    def operations(self) -> list[Operation]:
        """All of them, in the order in which they began."""
        return sorted([*self._closed, *self._open.values()], key=lambda each: each.call)
