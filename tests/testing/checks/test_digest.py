"""State digests are equal for equal values in every process, and report opaque objects."""

import contextlib
import os
import re
import sqlite3
import subprocess
import sys
from collections import deque
from dataclasses import dataclass, field
from random import Random
from threading import Event, Lock, RLock
from typing import Any, ClassVar

import msgspec
import pytest

from mosaik.machines import Counter
from mosaik.testing.checks.digest import digest_of, digest_with_opaque, parts_of


class Point(msgspec.Struct):
    x: int


@dataclass
class Cart:
    items: list[Any] = field(default_factory=list[Any])


class Opaque:
    __slots__ = ()


class Slotted:
    __slots__ = ("next", "previous", "value")

    def __init__(self, value: int, previous: Slotted | None = None) -> None:
        self.value = value
        self.previous = previous
        self.next: Slotted | None = None
        if previous is not None:
            previous.next = self


def linked(*values: int) -> Slotted:
    """Return the last node of a doubly linked list."""
    last: Slotted | None = None
    for value in values:
        last = Slotted(value, last)
    assert last is not None
    return last


class Register(dict[str, int]):
    """A dict subclass with an attribute."""

    def __init__(self, owner: str) -> None:
        super().__init__()
        self.owner = owner


@dataclass(slots=True)
class Tagged:
    tags: set[str]


def test_equal_values_have_equal_digests() -> None:
    def build() -> list[object]:
        return [
            1,
            "a",
            b"b",
            1.5,
            None,
            (1, 2),
            {"k": [1]},
            Point(1),
            Cart([Point(2)]),
            Opaque(),
            str,
            len,
            "a".join,
            linked(1, 2, 3),
            Register("ann"),
            Random(1),
            deque([1, 2]),
            Lock(),
            re.compile("a"),
            10**5000,
        ]

    assert digest_of(build()) == digest_of(build())


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (1, 2),
        ("1", 1),
        ([1, 2], [2, 1]),
        (
            {"a": 1, "b": 2},
            {"b": 2, "a": 1},
        ),  # Dict order reflects the order of operations.
        (Point(1), Point(2)),
        (Cart([1]), Cart([2])),
        ({1, 2}, {1, 3}),
        (1, True),
        ([1, [2]], [[1], 2]),
        (linked(1, 2, 3), linked(1, 2, 4)),
        (linked(1, 2, 3), linked(0, 2, 3)),
        (Register("ann"), Register("ben")),
        (Random(1), Random(2)),
        (deque([1, 2]), deque([2, 1])),
        (re.compile("a"), re.compile("b")),
        ([10**5000], [10**5000 + 1]),
    ],
)
def test_different_values_have_different_digests(one: object, other: object) -> None:
    assert digest_of(one) != digest_of(other)


@pytest.mark.slow
def test_digest_ignores_set_order() -> None:
    """Set order depends on the process's hash seed."""
    program = (
        "from tests.testing.checks.test_digest import Tagged, digest_of\n"
        "words = {str(n) for n in range(50)}\n"
        "print(digest_of([words, Tagged(words)]), list(words)[:9])"
    )
    outputs = [
        subprocess.run(
            [sys.executable, "-c", program],
            env={"PYTHONHASHSEED": seed, "PYTHONPATH": os.pathsep.join(sys.path)},
            check=True,
            capture_output=True,
            text=True,
        ).stdout.split(maxsplit=1)
        for seed in ("1", "2")
    ]
    assert outputs[0][1] != outputs[1][1], "the two sets must iterate in different orders"
    assert outputs[0][0] == outputs[1][0]


@pytest.mark.slow
def test_digest_visits_shared_and_cyclic_objects_once() -> None:
    """Visiting each node twice would take exponential time."""
    assert digest_of(linked(*range(3000))) == digest_of(linked(*range(3000)))
    shared: list[Any] = [1]
    for _ in range(100):
        shared = [shared, shared]
    copy: list[Any] = [1]
    for _ in range(100):
        copy = [copy, list(copy)]
    assert digest_of(shared) == digest_of(copy), (
        "equal values must have one digest, whether or not they are the same object"
    )


def keeping(value: int) -> Any:
    return lambda: value


def keeping_as_default(value: int) -> Any:
    return lambda kept=value: kept


def keeping_by_name(value: int) -> Any:
    return lambda *, kept=value: kept


def test_digest_covers_closures_and_default_arguments() -> None:
    for factory in (keeping, keeping_as_default, keeping_by_name):
        assert digest_of(factory(1)) == digest_of(factory(1)) != digest_of(factory(2))

    def unfilled() -> object:
        return later

    assert digest_of(unfilled) == digest_of(unfilled)
    later = 1
    assert later


class Account:
    def __init__(self, owner: object) -> None:
        self.owner = owner


def test_set_with_cycle_through_members_is_reported_opaque() -> None:
    """The first member visited would include the others, so the digest would depend on set order."""
    bank: dict[str, Any] = {}
    bank["accounts"] = {Account(bank), Account(bank)}
    name = "tests.testing.checks.test_digest.Account"
    assert digest_with_opaque(bank) == (
        "",
        (f"set of {name} that refer to each other or to their owner",),
    )
    bank["accounts"] = {Account(bank)}
    assert digest_with_opaque(bank)[1] == (), "a set with one member has only one order"


class WithSlot(Counter):
    """A machine with an attribute, a slot, and an attribute that `__getstate__` excludes."""

    __slots__ = ("slot",)

    def __init__(self) -> None:
        super().__init__()
        self.slot = [1]
        self.own = object()

    def __getstate__(self) -> object:
        state: Any = super().__getstate__()
        attributes: dict[str, object] = state[0]
        return {name: each for name, each in attributes.items() if name != "own"}, state[1]


class WithClassState(Counter):
    """A machine with state in class attributes."""

    items: ClassVar[dict[str, int]] = {}
    size = 5
    of = int | None


class CustomState(WithClassState):
    def __getstate__(self) -> object:
        return {"_value": self._value}


class Queue(Counter):
    def __reduce__(self) -> tuple[Any, ...]:
        return (Queue, (self._value,))


def test_parts_of_returns_attributes_or_custom_state() -> None:
    assert parts_of(Counter()) == {"_value": 0}
    assert parts_of(WithSlot()) == {"_value": 0, "slot": [1]}
    assert parts_of(WithClassState()) == {"_value": 0, "items": {}, "size": 5}, (
        "class attributes can be rebound"
    )
    assert parts_of(CustomState()) == {"_value": 0}
    assert digest_of(parts_of(Queue())) != digest_of(parts_of(Counter()))
    assert list(parts_of(Queue())) == ["itself"]


def test_digest_reports_opaque_objects_but_not_locks() -> None:
    with contextlib.closing(sqlite3.connect(":memory:")) as database:
        assert digest_with_opaque([Lock(), RLock(), Event(), msgspec.json.Encoder()])[1] == ()
        assert digest_with_opaque({"state": (database,)})[1] == ("sqlite3.Connection",)
