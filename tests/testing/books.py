"""A small order book as a `StateMachine`, with correct variants and planted bugs."""

import os
import pickle
import sys
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Annotated, Any

import msgspec

from mosaik import Digest, Rejected, Since
from mosaik.machines import ApplyContext, LogId, StateMachine, copies_state


class Side(Enum):
    BID = "bid"
    ASK = "ask"


@dataclass(frozen=True)
class Place:
    trader: str
    side: Side
    price: Decimal


@dataclass(frozen=True)
class Clear:
    side: Side


@dataclass(frozen=True)
class Depth:
    side: Side
    price: Decimal


Level = tuple[Side, Decimal]


class PlainBook(StateMachine[Place | Clear, Depth, list[str]]):
    """Each result is a list of traders. This book has no snapshots."""

    command_type: Any = Place | Clear
    query_type: Any = Depth
    result_type: Any = list[str]

    def __init__(self) -> None:
        self.levels: dict[Level, deque[str]] = {}
        self.traders: set[str] = set()

    def signature(self) -> Digest:
        return Digest("book")

    def reset(self) -> None:
        self.levels, self.traders = {}, set()

    def apply(self, command: Place | Clear, context: ApplyContext) -> list[str]:
        if isinstance(command, Clear):
            cleared = [level for level in self.levels if level[0] is command.side]
            return self.in_order({it for level in cleared for it in self.levels.pop(level)})
        if not command.price.is_finite():
            raise Rejected("the price must be finite")
        self.traders.add(command.trader)
        self.levels.setdefault((command.side, command.price), deque()).append(command.trader)
        return []

    def in_order(self, traders: set[str]) -> list[str]:
        return sorted(traders)

    def query(self, query: Depth) -> list[str]:
        if not query.price.is_finite():
            raise Rejected("the price must be finite")
        return list(self.levels[query.side, query.price])


class Book(PlainBook):
    """Its snapshots are not canonical: they have a random header, and the set in any order."""

    def snapshot(self) -> Iterable[bytes]:
        levels = [(level, list(queue)) for level, queue in self.levels.items()]
        yield pickle.dumps((os.urandom(8), self.traders))
        yield from map(pickle.dumps, levels)

    def restore(self, chunks: Iterable[bytes]) -> None:
        (_, self.traders), *levels = map(pickle.loads, chunks)
        self.levels = {level: deque(queue) for level, queue in levels}


class Forgets(Book):
    def restore(self, chunks: Iterable[bytes]) -> None:
        self.reset()


class IgnoresSnapshot(Book):
    def restore(self, chunks: Iterable[bytes]) -> None:
        pass


class ReversesQueues(Book):
    def restore(self, chunks: Iterable[bytes]) -> None:
        super().restore(chunks)
        for queue in self.levels.values():
            queue.reverse()


class ReadsLiveState(Book):
    @copies_state
    def snapshot(self) -> Iterable[bytes]:
        levels = list(self.levels.items())  # The queues are not copied.
        yield pickle.dumps((b"", self.traders))
        yield from map(pickle.dumps, levels)


class IteratesSet(PlainBook):
    def in_order(self, traders: set[str]) -> list[str]:
        return list(traders)


class ChangesInQuery(Book):
    def query(self, query: Depth) -> list[str]:
        self.traders.add("reader")
        return []


class Versioned(Book):
    """Version 2 adds an attribute, which only `migrate` creates."""

    @property
    def version(self) -> int:
        return 2

    def migrate(self, version: int) -> None:
        self.times: list[int] = []

    def apply(self, command: Place | Clear, context: ApplyContext) -> list[str]:
        assert context.version == 2
        result = super().apply(command, context)
        self.times.append(context.time_ms)
        return result

    def snapshot(self) -> Iterable[bytes]:
        return [pickle.dumps(self.times), *super().snapshot()]

    def restore(self, chunks: Iterable[bytes]) -> None:
        times, *rest = chunks
        self.times = pickle.loads(times)
        super().restore(rest)


class DurableForgets(Forgets):
    """Keeps its state in a file beside the node's configuration, so a restart does not restore it."""

    def __init__(self) -> None:
        super().__init__()
        self.last: LogId | None = None
        if (path := _own_file()).exists():
            vars(self).update(pickle.loads(path.read_bytes()))

    def last_applied(self) -> LogId | None:
        return self.last

    def apply(self, command: Place | Clear, context: ApplyContext) -> list[str]:
        result, self.last = super().apply(command, context), context.log_id
        _own_file().write_bytes(pickle.dumps(vars(self)))
        return result


def _own_file() -> Path:
    config = next((it for it in sys.argv if it.endswith(".toml")), "absent")
    return Path(f"{config}.book")


class Total(StateMachine[int, int, int]):
    """Its commands look like delays, and like its queries."""

    command_type: Any = int
    query_type: Any = int
    result_type: Any = int

    def __init__(self, start: int = 0) -> None:
        self.start = self.total = start

    def signature(self) -> Digest:
        return Digest("total")

    def reset(self) -> None:
        self.total = self.start

    def apply(self, command: int, context: ApplyContext) -> int:
        self.total += command
        return self.total

    def query(self, query: int) -> int:
        return self.total // query


class AddFirst(msgspec.Struct, tag="Add"):
    amount: int


class AddLater(msgspec.Struct, tag="Add"):
    amount: int
    bonus: Annotated[int, Since(2)] = 0


class ForgetsVersion(StateMachine[AddLater, None, None]):
    command_type = AddLater
    query_type = result_type = None

    def signature(self) -> Digest:
        return Digest("forgets its version")

    def apply(self, command: AddLater, context: ApplyContext) -> None:
        pass

    def query(self, query: None) -> None:
        pass

    def reset(self) -> None:
        pass
