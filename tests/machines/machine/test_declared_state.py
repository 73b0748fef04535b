"""The snapshots and digests of a `Machine`'s declared state, and the checks of `MachineHarness`."""

from __future__ import annotations  # as in many applications

import os
import subprocess
import sys
from dataclasses import dataclass, field
from itertools import count
from typing import Any

import pytest

from mosaik import Machine, Rejected, command, query
from mosaik.errors import CodecError, ConfigError
from mosaik.machines import ApplyContext, Map
from mosaik.testing import MachineHarness, SnapshotDiffers, StateChanged, assert_snapshot_equivalent
from tests.machines.machine.digests import digest
from tests.machines.machine.seats import Seats, SeatsV2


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


@pytest.mark.slow
def test_snapshot_is_unaffected_by_later_changes_in_place() -> None:
    add = [Seats.add("A1", extra=extra) for extra in "abc"]
    assert_snapshot_equivalent(Seats, [Seats.reserve("A1"), *add], [Seats.booking("A1")])
    fills = [Mixed.fill(frozenset(names)) for names in ((), ("a1", "b1"), ("a2", "c1"))]
    assert_snapshot_equivalent(Mixed, [*fills, Mixed.take()])


class Lists(Machine, name="lists"):
    lists: dict[int, list[int]] = {}

    @query
    def clear(self) -> None:
        self.lists = {}


def test_query_that_assigns_state_fails() -> None:
    with pytest.raises(ConfigError, match=r"a query assigned Lists\.lists"):
        Lists().query(Lists.clear())


@pytest.mark.slow
def test_large_state_is_restored_in_order_from_bounded_chunks() -> None:
    source, target = filled(9000), filled(3)
    source.nested.clear()
    source.queue.clear()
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
    code = "from tests.machines.machine.test_declared_state import *; print(replica_output())"
    environment = {**os.environ, "PYTHONHASHSEED": "4711"}
    output = subprocess.check_output([sys.executable, "-c", code], env=environment, text=True)
    assert output.strip() == replica_output()


def test_restore_refuses_a_truncated_snapshot() -> None:
    new = SeatsV2()
    new.count = 1
    with pytest.raises(CodecError, match="incomplete"):
        SeatsV2().restore(list(new.snapshot())[:-1])


@pytest.mark.parametrize(
    "member", ["apply", "apply_batch", "last_applied", "reset", "restore", "snapshot"]
)
def test_machine_that_would_bypass_its_rows_is_pointed_to_state_machine(member: str) -> None:
    mixin = type("Mixin", (), {member: print})
    with pytest.raises(ConfigError, match=f"Own overrides {member},.*StateMachine"):
        type("Own", (mixin, Seats), {})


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


def test_harness_reports_a_state_change_by_a_query() -> None:
    with pytest.raises(ConfigError, match=r"a query modified Faulty\.one"):
        MachineHarness(Faulty).query(Faulty.write())


def test_harness_allows_a_machine_late_rejections_and_nondeterminism() -> None:
    faulty = MachineHarness(Faulty)
    with pytest.raises(Rejected, match="too late"):
        faulty.execute(Faulty.reject_late())
    assert faulty.machine.one == []
    assert faulty.execute(Faulty.number()) + 1 == next(_numbers)


class Replayed(Map[str, int]):
    def __init__(self) -> None:
        super().__init__(str, int)

    def apply(self, command: Any, context: ApplyContext) -> Any:
        self.last = next(_numbers)
        if command.key == "late":
            raise Rejected("too late")


@pytest.mark.parametrize(("key", "error"), [("late", StateChanged), ("a", SnapshotDiffers)])
def test_harness_reports_late_rejections_and_nondeterminism_of_a_state_machine(
    key: str, error: type[Exception]
) -> None:
    with pytest.raises(error, match="last"):
        MachineHarness(Replayed).execute(Map.Insert(key, 1))


def test_undeclared_mutable_record_is_refused() -> None:
    @dataclass
    class Stats:
        count: int = 0

    class Assigned(Machine, name="assigned"):
        def __init__(self) -> None:
            self.stats = Stats()

    with pytest.raises(ConfigError, match=r"Assigned\.stats is not declared"):
        Assigned()
    with pytest.raises(ConfigError, match=r"Shared\.stats is not declared"):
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
    with pytest.raises(ConfigError, match=r"pass the class Cart.*lambda: Cart\("):
        MachineHarness(instance)
