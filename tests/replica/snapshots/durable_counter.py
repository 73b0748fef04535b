"""A machine with its own durable state."""

from collections.abc import Iterable
from typing import Any

import msgspec

from mosaik.machines import ApplyContext, Counter, LogId


class Durable(Counter):
    """A counter that records its calls. `restarted` stands in for opening its file again."""

    def __init__(self, value: int = 0, last: LogId | None = None) -> None:
        super().__init__()
        self._value, self.last = value, last
        self.calls: list[str] = []

    def restarted(self) -> Durable:
        return Durable(self._value, self.last)

    def last_applied(self) -> LogId | None:
        return self.last

    def apply(self, command: Any, context: ApplyContext) -> int:
        self.calls.append("apply")
        self.last = context.log_id
        return super().apply(command, context)

    def reset(self) -> None:
        self.calls.append("reset")
        self._value, self.last = 0, None

    def snapshot(self) -> Iterable[bytes]:
        return [msgspec.msgpack.encode((self._value, self.last))]

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.calls.append("restore")
        (chunk,) = chunks
        self._value, self.last = msgspec.msgpack.decode(chunk, type=tuple[int, LogId | None])
