"""The snapshots and digests of a `Machine`'s declared state, and the checks of `MachineHarness`."""

from __future__ import annotations

import copy
import os
import subprocess
import sys
import weakref
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from itertools import count
from typing import Any

import pytest

from mosaik import Machine, Rejected, command, query
from mosaik.errors import CodecError, ConfigError
from mosaik.testing import MachineHarness, SnapshotDiffers, StateChanged, assert_snapshot_equivalent
from tests.machines.test_machine import Seats, SeatsV2


class Mixed(Machine, name="mixed"):
    flat: dict[int, str] = {0: "default"}
    nested: dict[str, set[str]] = {}
    queue: list[tuple[int, str]] = []
    free: set[str] = set()
    total: float = 0.0

    @command
    def fill(self, names: frozenset[str]) -> None:
        self.flat.pop(0, None)
        for name in names:
            self.flat[len(self.flat) + 1] = name
            self.nested.setdefault(name[0], set()).add(name)
            self.queue.append((len(self.queue), name))
        self.free = self.free | names
        self.total = len(self.free) / 2

    @command
    def take(self) -> list[str]:
        return [self.free.pop(), *self.free][:5]


def filled(size: int) -> Mixed:
    machine = Mixed()
    machine.fill(frozenset(f"n{number}" for number in range(size)))
    return machine


def digest(machine: Machine) -> bytes:
    hasher = machine.state_digest()
    assert hasher is not None
    for chunk in machine.snapshot():
        hasher.update(chunk)
    return hasher.digest()


def test_snapshot_is_unaffected_by_later_changes_in_place() -> None:
    add = [Seats.add("A1", extra=extra) for extra in "abc"]
    assert_snapshot_equivalent(Seats, [Seats.reserve("A1"), *add], [Seats.booking("A1")])
    fills = [Mixed.fill(frozenset(names)) for names in ((), ("a1", "b1"), ("a2", "c1"))]
    assert_snapshot_equivalent(Mixed, [*fills, Mixed.take()])


@dataclass
class Box:
    number: int


class Lists(Machine, name="lists"):
    lists: dict[int, list[int]] = {}

    @query
    def clear(self) -> None:
        self.lists = {}


def many_lists() -> Lists:
    machine = Lists()
    machine.lists = {key: [key] for key in range(300)}
    return machine


ACCESSES: dict[str, Callable[[Any], Any]] = {
    "subscript": lambda it: it[299],
    "get": lambda it: it.get(299),
    "pop": lambda it: it.pop(299),
    "popitem": lambda it: it.popitem()[1],
    "setdefault": lambda it: it.setdefault(299, []),
    "values": lambda it: list(it.values())[-1],
    "items": lambda it: list(it.items())[-1][1],
    "copy": lambda it: it.copy()[299],
    "copy.copy": lambda it: copy.copy(it)[299],
    "unpacking": lambda it: {**it}[299],
    "left operand": lambda it: (it | {})[299],
    "right operand": lambda it: ({0: [0]} | it)[299],
}


@pytest.mark.slow_variants
@pytest.mark.parametrize("access", ACCESSES)
def test_snapshot_of_a_large_dict_is_unaffected_by_any_access_to_its_values(access: str) -> None:
    machine, without_snapshot, restored = many_lists(), many_lists(), Lists()
    chunks = machine.snapshot()
    list(machine.snapshot())  # A later snapshot that ends first must not end the protection.
    for each in (machine, without_snapshot):
        ACCESSES[access](each.lists).append(-1)
    restored.restore(chunks)
    assert restored.lists == many_lists().lists
    assert machine.lists == without_snapshot.lists


def test_snapshot_leaves_the_objects_of_a_large_dict_in_place() -> None:
    machine = many_lists()
    first = machine.lists[1]
    chunks = machine.snapshot()
    assert machine.lists[1] is first
    list(chunks)
    assert machine.lists[1] is first


def test_abandoned_snapshot_keeps_no_value_alive() -> None:
    machine: Any = many_lists()
    machine.lists[0] = kept = Box(0)
    chunks, reference = machine.snapshot(), weakref.ref(kept)
    del machine.lists[0], kept
    assert reference() is not None
    del chunks
    assert reference() is None


def test_query_that_assigns_state_fails() -> None:
    with pytest.raises(ConfigError, match=r"a query assigned Lists\.lists"):
        Lists().query(Lists.clear())


@pytest.mark.slow
def test_large_state_is_restored_in_order_from_bounded_chunks() -> None:
    source, target = filled(9000), filled(3)
    source.nested.clear()
    chunks = list(source.snapshot())
    target.restore(chunks)
    assert max(map(len, chunks)) < 30_000
    names = type(source).__annotations__
    assert [getattr(target, name) for name in names] == [getattr(source, name) for name in names]
    assert list(target.flat) == list(source.flat)
    assert digest(target) == digest(source)


@pytest.mark.parametrize("attribute", ["flat", "nested", "queue", "free"])
def test_digest_differs_if_one_item_is_missing(attribute: str) -> None:
    changed = filled(5)
    container = getattr(changed, attribute)
    getattr(container, "popitem", container.pop)()
    assert digest(changed) != digest(filled(5))


@pytest.mark.parametrize("total", [0, 1])
def test_digest_survives_the_restore_of_an_int_that_is_declared_as_a_float(total: int) -> None:
    source, target = Mixed(), Mixed()
    source.total = total
    target.restore(source.snapshot())
    assert digest(source) == digest(target)


def test_digest_is_equal_in_both_versions_before_the_upgrade() -> None:
    old, new = MachineHarness(Seats), MachineHarness(SeatsV2, version=1)
    old.execute(Seats.reserve("A1"))
    new.execute(SeatsV2.reserve("A1"))
    assert digest(old.machine) == digest(new.machine)


def replica_output() -> str:
    mixed = MachineHarness(Mixed)
    mixed.execute(Mixed.fill(frozenset(f"n{number}" for number in range(40))))
    return f"{mixed.execute(Mixed.take())} {digest(mixed.machine).hex()}"


@pytest.mark.slow
def test_sets_give_equal_results_and_digests_under_another_hash_seed() -> None:
    code = "from tests.machines.test_declared_state import *; print(replica_output())"
    environment = {**os.environ, "PYTHONHASHSEED": "4711"}
    output = subprocess.check_output([sys.executable, "-c", code], env=environment, text=True)
    assert output.strip() == replica_output()


def test_restore_refuses_an_unknown_attribute_and_a_truncated_snapshot() -> None:
    new = SeatsV2()
    new.count = 1
    with pytest.raises(CodecError, match="'count', which Seats does not declare"):
        Seats().restore(new.snapshot())
    with pytest.raises(CodecError, match="incomplete"):
        SeatsV2().restore(list(new.snapshot())[:-1])


def test_subclass_can_append_its_own_chunks() -> None:
    class WithBlob(Seats):
        def __init__(self) -> None:
            self.blob = bytearray()

        def snapshot(self) -> Iterable[bytes]:
            return [*super().snapshot(), bytes(self.blob)]

        def restore(self, chunks: Iterable[bytes]) -> None:
            remaining = iter(chunks)
            super().restore(remaining)
            self.blob = bytearray(next(remaining))

        @command
        def write(self, data: bytes) -> None:
            self.blob += data

    assert_snapshot_equivalent(WithBlob, [WithBlob.reserve("A1"), WithBlob.write(b"x")])


_numbers = count()


class Faulty(Machine, name="faulty"):
    one: list[list[int]] = []

    @command
    def reject_late(self) -> None:
        self.one.append([])
        raise Rejected("too late")

    @query
    def write(self) -> None:
        self.one.append([])

    @command
    def number(self) -> int:
        return next(_numbers)


def test_harness_reports_a_state_change_by_a_rejected_command_or_a_query() -> None:
    with pytest.raises(StateChanged, match=r"reject_late.*too late.*changed one"):
        MachineHarness(Faulty).execute(Faulty.reject_late())
    with pytest.raises(StateChanged, match="is a query, but changed one"):
        MachineHarness(Faulty).query(Faulty.write())


def test_harness_reports_nondeterminism() -> None:
    with pytest.raises(SnapshotDiffers, match="differ in the result"):
        MachineHarness(Faulty).execute(Faulty.number())


def test_undeclared_mutable_record_is_refused() -> None:
    @dataclass
    class Stats:
        count: int = 0

    class Assigned(Machine, name="assigned"):
        def __init__(self) -> None:
            self.stats = Stats()

    with pytest.raises(ConfigError, match=r"Assigned\.stats is not declared"):
        Assigned()
    with pytest.raises(ConfigError, match=r"Shared\.stats has no annotation"):
        type("Shared", (Machine,), {"stats": Stats()})


def test_state_with_dataclass_field_as_default_raises_with_remedy() -> None:
    with pytest.raises(ConfigError, match=r"Cart\.items: write the default itself"):

        class Cart(Machine, name="cart"):  # pyright: ignore[reportUnusedClass]
            items: list[int] = field(default_factory=list[int])


def test_harness_given_an_instance_raises_with_remedy() -> None:
    class Cart(Machine, name="cart"):
        @command
        def clear(self) -> None: ...

    instance: Any = Cart()
    with pytest.raises(ConfigError, match="pass the class Cart"):
        MachineHarness(instance)
