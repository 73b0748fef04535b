"""The record of what clients requested and observed."""

from collections.abc import Hashable, Iterator
from enum import Enum
from typing import Any, Final, NamedTuple


class Unknown:
    """The type of `UNKNOWN`, the output of an operation with an unknown outcome.

    It is a singleton, even after copying or pickling.
    """

    def __repr__(self) -> str:
        return "unknown"

    def __reduce__(self) -> str:
        return "UNKNOWN"


UNKNOWN: Final = Unknown()


class Scope(Enum):
    """What stands in for the key of an operation that has none, and so may act on any key."""

    WHOLE_MACHINE = "the whole machine"

    def __repr__(self) -> str:
        return self.value


class Operation(NamedTuple):
    """One operation of one client.

    Attributes:
        key: The object that it acts on. Operations on different keys are independent.
        input: The command or query.
        output: The result. It is ignored if `ended` is None.
        call: The start time, on any clock that all operations of the history share.
        ended: The time of the response, or None if the outcome is unknown. The operation may then
            take effect at any time after `call`, or never.
        client: A label for the client, used only in messages.
        entry: The log index that the client received, or None. Commands on one key must take effect
            in the order of their indexes.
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
        client = "" if self.client is None else f"{self.client}: "
        entry = "" if self.entry is None else f" (entry {self.entry})"
        return f"[{span}] {client}{self.key!r} {self.input} -> {self.output}{entry}"


class History:
    """A recorder of concurrent operations, with a logical clock.

    Call `begin` for each operation, and later one of `end`, `mark_unknown` and `discard`. An
    operation that is never finished has an unknown outcome. The class is not thread-safe.

    Call `end` if the call returned, `discard` if it raised `Offline`, and `mark_unknown` if it raised
    `OutcomeUnknown`. Never leave out an operation whose outcome is unknown, because it may take effect
    at any later time.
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
        """Advance the history's clock and return its time. Use it to record when faults occur."""
        # A counter suffices, because only the order of events matters.
        self._clock += 1
        return self._clock

    def begin(self, key: Hashable, input_: Any, *, client: Hashable = None) -> int:
        """Record the start of an operation.

        Args:
            key: The object that it acts on.
            input_: The command or query.
            client: A label for messages.

        Returns:
            The id to pass to `end`, `mark_unknown` or `discard`.
        """
        operation_id = self.mark()
        self._open[operation_id] = Operation(key, input_, UNKNOWN, operation_id, None, client)
        return operation_id

    def end(self, operation_id: int, output: Any, *, entry: int | None = None) -> None:
        """Record the result of an operation.

        Args:
            operation_id: The id that `begin` returned.
            output: The result.
            entry: The log index of a command, if the client received one.
        """
        operation = self._open.pop(operation_id)
        self._closed.append(operation._replace(output=output, ended=self.mark(), entry=entry))

    def mark_unknown(self, operation_id: int) -> None:
        """Record that the outcome is unknown. The operation may take effect at any later time."""
        self._closed.append(self._open.pop(operation_id))

    def discard(self, operation_id: int) -> None:
        """Remove an operation that certainly did not take effect."""
        del self._open[operation_id]

    def operations(self) -> list[Operation]:
        """Return all operations in the order in which they began."""
        return sorted([*self._closed, *self._open.values()], key=lambda each: each.call)
