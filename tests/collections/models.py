"""Each collection's writes on the plain Python structure, with strategies for their arguments."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

import pytest
from hypothesis import strategies as st

from mosaik.collections import Cell, Dict, Once, PriorityQueue, Set, Vec
from mosaik.errors import Rejected

KEYS = ["a", "b", "c", "d"]
key = st.sampled_from(KEYS)
keys = st.lists(key, max_size=4)
value = st.sampled_from([[], [1], [1, 2]])
optional = st.none() | value
index = st.integers(-4, 4)
priority = st.integers(-1, 2)
bound = st.none() | priority

Writes = dict[str, tuple[st.SearchStrategy[Any], ...]]


@dataclass(frozen=True)
class Case:
    """A collection, its model, and the strategies for the arguments of each write."""

    name: str
    open: Callable[..., Any]
    types: tuple[Any, ...]
    model: Callable[[], Any]
    writes: Writes


class MapModel:
    def __init__(self) -> None:
        self.plain: dict[str, Any] = {}

    def insert(self, key: str, value: Any) -> Any:
        previous, self.plain[key] = self.plain.get(key), value
        return previous

    def extend(self, items: Any) -> int:
        before = len(self.plain)
        self.plain.update(items)
        return len(self.plain) - before

    def remove(self, key: str) -> Any:
        return self.plain.pop(key, None)

    def remove_many(self, keys: list[str]) -> int:
        return sum(self.plain.pop(key, None) is not None for key in keys)

    def compare_exchange(self, key: str, expected: Any, new: Any) -> bool:
        if self.plain.get(key) != expected:
            return False
        _ = self.remove(key) if new is None else self.insert(key, new)
        return True

    def clear(self) -> int:
        return self.remove_many(list(self.plain))

    def check(self, real: Any) -> None:
        assert real == self.plain
        assert list(real.items()) == list(self.plain.items())
        assert list(real.values()) == list(self.plain.values())
        for key in KEYS:
            assert (key in real, real.get(key)) == (key in self.plain, self.plain.get(key))


class SetModel:
    def __init__(self) -> None:
        self.plain: list[str] = []  # a list, to model the order too

    def insert(self, value: str) -> bool:
        if is_new := value not in self.plain:
            self.plain.append(value)
        return is_new

    def extend(self, values: list[str] | set[str]) -> int:
        return sum(map(self.insert, sorted(values) if isinstance(values, set) else values))

    def discard(self, value: str) -> bool:
        if is_present := value in self.plain:
            self.plain.remove(value)
        return is_present

    def remove_many(self, values: list[str]) -> int:
        return sum(map(self.discard, values))

    def clear(self) -> int:
        return self.remove_many(list(self.plain))

    def check(self, real: Any) -> None:
        plain, other = set(self.plain), {"a", "b"}
        assert list(real) == self.plain
        assert (real == plain, real <= other, real & other) == (True, plain <= other, plain & other)


class VecModel:
    def __init__(self) -> None:
        self.plain: list[Any] = []

    def push_back(self, value: Any) -> int:
        return self.extend([value])[0]

    def push_front(self, value: Any) -> None:
        self.plain.insert(0, value)

    def extend(self, values: list[Any]) -> range:
        self.plain += values
        return range(len(self.plain) - len(values), len(self.plain))

    def insert(self, index: int, value: Any) -> None:
        self.plain.insert(index, value)

    def replace(self, index: int, value: Any) -> Any:
        previous, self.plain[index] = self.plain[index], value
        return previous

    def swap(self, first: int, second: int) -> None:
        self.plain[first], self.plain[second] = self.plain[second], self.plain[first]

    def pop(self, index: int) -> Any:
        return self.plain.pop(index)

    def pop_front(self) -> Any:
        return self.plain.pop(0)

    def pop_back(self) -> Any:
        return self.plain.pop()

    def truncate(self, length: int) -> int:
        if length < 0:
            raise Rejected("negative length")
        count = len(self.plain[length:])
        del self.plain[length:]
        return count

    def clear(self) -> int:
        return self.truncate(0)

    def check(self, real: Any) -> None:
        plain = self.plain
        assert (list(real), list(reversed(real)), real[1:]) == (plain, plain[::-1], plain[1:])
        assert [real[at] for at in range(-len(plain), len(plain))] == plain * 2
        assert (real.get(len(plain)), real.get(-1)) == (None, plain[-1] if plain else None)
        assert ([1] in real, real.count([1])) == ([1] in plain, plain.count([1]))
        assert [real.index(each) for each in plain] == [plain.index(each) for each in plain]
        with pytest.raises(IndexError):
            real[len(plain)]


class CellModel:
    def __init__(self) -> None:
        self.plain: list[Any] = []

    def get(self) -> Any:
        return self.plain[0] if self.plain else None

    def set(self, value: Any) -> Any:
        previous, self.plain = self.get(), [] if value is None else [value]
        return previous

    def compare_exchange(self, expected: Any, new: Any) -> bool:
        if matches := bool(self.get() == expected):
            CellModel.set(self, new)
        return matches

    def clear(self) -> Any:
        return self.set(None)

    def check(self, real: Any) -> None:
        assert real.get() == self.get()


class OnceModel(CellModel):
    def set(self, value: Any) -> bool:
        return self.compare_exchange(None, value)


class QueueModel:
    def __init__(self, capacity: int | None = None) -> None:
        self.capacity = capacity
        self.plain: list[tuple[int, str, Any]] = []  # kept in order by a stable sort

    def find(self, key: str) -> Any:
        return next((entry for entry in self.plain if entry[1] == key), None)

    def insert(self, priority: int, key: str, value: Any) -> bool:
        previous = self.find(key)
        if previous and previous[0] == priority:
            self.plain[self.plain.index(previous)] = (priority, key, value)
        else:
            self.remove(key)
            self.plain = sorted([*self.plain, (priority, key, value)], key=lambda entry: entry[0])
        if self.capacity and len(self.plain) > self.capacity:
            del self.plain[0]
        return self.find(key) is not None

    def extend(self, entries: list[tuple[int, str, Any]]) -> int:
        for entry in entries:
            self.insert(*entry)
        return len({key for _, key, _ in entries if self.find(key)})

    def update_priority(self, key: str, priority: int) -> bool:
        return bool(entry := self.find(key)) and self.insert(priority, key, entry[2])

    def update_value(self, key: str, value: Any) -> bool:
        return bool(entry := self.find(key)) and self.insert(entry[0], key, value)

    def compare_exchange_value(self, key: str, expected: Any, new: Any) -> bool:
        if not (entry := self.find(key)) or entry[2] != expected:
            return False
        return bool(self.remove(key)) if new is None else self.update_value(key, new)

    def end(self, choose: Callable[..., Any]) -> Any:
        """Return the first entry among those of the lowest or highest priority."""
        priorities = [entry[0] for entry in self.plain]
        return self.plain[priorities.index(choose(priorities))] if priorities else None

    def pop_min(self) -> Any:
        return self.plain.pop(0)

    def pop_max(self) -> Any:
        return self.remove(self.end(max)[1]) if self.plain else self.plain.pop()

    def remove(self, key: str) -> Any:
        if entry := self.find(key):
            self.plain.remove(entry)
        return entry

    def remove_many(self, keys: list[str]) -> int:
        return sum(self.remove(key) is not None for key in keys)

    def remove_range(self, low: int | None, high: int | None, inclusive: tuple[bool, bool]) -> int:
        if low is None and high is None:
            raise Rejected("use clear()")
        first = -9 if low is None else low + (not inclusive[0])
        stop = 9 if high is None else high + inclusive[1]
        return self.remove_many([key for each, key, _ in self.plain if first <= each < stop])

    def clear(self) -> int:
        return self.remove_many(KEYS)

    def check(self, real: Any) -> None:
        assert (list(real), list(reversed(real))) == (self.plain, self.plain[::-1])
        assert (real.get_min(), real.get_max()) == (self.end(min), self.end(max))
        assert real.capacity == self.capacity
        for key in KEYS:
            entry = self.find(key)
            assert (key in real, real.entry(key)) == (entry is not None, entry)
            assert real.get(key) == (entry and real[key]) == (entry and entry[2])


pairs = st.lists(st.tuples(key, value), max_size=4)
MAP: Writes = {
    "insert": (key, value),
    "extend": (pairs | pairs.map(dict),),
    "remove": (key,),
    "remove_many": (keys,),
    "compare_exchange": (key, optional, optional),
    "clear": (),
}
SET: Writes = {
    "insert": (key,),
    "extend": (keys | st.sets(key),),
    "discard": (key,),
    "remove_many": (keys,),
    "clear": (),
}
VEC: Writes = {
    "extend": (st.lists(value, max_size=4),),
    "push_back": (value,),
    "push_front": (value,),
    "insert": (index, value),
    "replace": (index, value),
    "swap": (index, index),
    "pop": (index,),
    "pop_front": (),
    "pop_back": (),
    "truncate": (index,),
    "clear": (),
}
CELL: Writes = {"set": (value,), "compare_exchange": (optional, optional), "clear": ()}
QUEUE: Writes = {
    "extend": (st.lists(st.tuples(priority, key, value), max_size=6),),
    "insert": (priority, key, value),
    "update_priority": (key, priority),
    "update_value": (key, value),
    "compare_exchange_value": (key, value, optional),
    "pop_min": (),
    "pop_max": (),
    "remove": (key,),
    "remove_many": (keys,),
    "remove_range": (bound, bound, st.tuples(st.booleans(), st.booleans())),
    "clear": (),
}
CASES = [
    Case("map", Dict.writer, (str, list[int]), MapModel, MAP),
    Case("set", Set.writer, (str,), SetModel, SET),
    Case("vec", Vec.writer, (list[int],), VecModel, VEC),
    Case("cell", Cell.writer, (list[int],), CellModel, CELL),
    Case("once", Once.writer, (list[int],), OnceModel, {"set": (value,)}),
    Case("queue", PriorityQueue.writer, (int, str, list[int]), QueueModel, QUEUE),
    Case(
        "bounded-queue",
        partial(PriorityQueue.writer, capacity=2),
        (int, str, list[int]),
        partial(QueueModel, 2),
        QUEUE,
    ),
]
