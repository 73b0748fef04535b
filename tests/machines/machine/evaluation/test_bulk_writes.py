"""A command that writes many rows takes shorter paths, and must have the outcome of the long ones."""

import re
from dataclasses import dataclass, field
from random import Random
from typing import Any

import pytest

from mosaik import Rejected, Table
from mosaik.machines.machine.rows.collection import Collection
from mosaik.machines.machine.views.elements import Elements
from mosaik.state_machine.values.plans import PlannedWriter
from tests.machines.machine.evaluation.replicas import Replicas
from tests.planting import returns, wraps

COUNT = 600


@dataclass
class Item:
    count: int = 0
    tags: list[Any] = field(default_factory=list)


@pytest.fixture(params=[dict, Table])
def shop(request):
    replicas = Replicas(a=(request.param[int, Item], {}), b=(dict[int, Item], {}))
    replicas.changes(lambda it: it.a.update({n: Item(n) for n in range(COUNT)}))
    return replicas


def add_one(machine):
    for item in machine.a.values():
        item.count += 1


def test_only_the_changed_rows_of_many_are_logged(shop):
    def change_some(machine):
        for n in range(COUNT):
            machine.a[n].count += n % 3 == 0
            if n % 3 == 1:
                machine.a[n] = Item(n)

    assert len(shop.changes(change_some)) == COUNT // 3
    assert shop.read(lambda it: [*it.a.values()]) == [Item(n + (n % 3 == 0)) for n in range(COUNT)]


def test_rejected_command_leaves_none_of_many_writes(shop):
    def reject(machine):
        machine.a.update({n: Item(-1) for n in range(COUNT // 2, 2 * COUNT)})
        raise Rejected("no")

    assert shop.changes(reject) == []


@pytest.mark.slow_variants
@pytest.mark.parametrize("other", ["a[5]", "a[590]", "b[0]"])
def test_object_in_two_of_many_rows_fails_the_command(shop, other):
    def share(machine):
        add_one(machine)
        machine.b.update({n: Item() for n in range(50)})
        eval(other, {"a": machine.a, "b": machine.b}).tags = machine.a[7].tags

    error = str(shop.run(share).error)
    assert "one object is in both" in error
    assert "It.a[7]" in error
    assert f"It.{other}" in error


def test_shallow_copy_of_a_row_fails_with_the_outermost_shared_part():
    replicas = Replicas(a=(dict[int, Item], {}))
    replicas.changes(lambda it: it.a.update({1: Item(tags=[{"n": 1, "to": [["ann"]]}])}))

    def copy_row(machine):
        machine.a[2] = Item(tags=[dict(machine.a[1].tags[0])])

    error = str(replicas.run(copy_row).error)
    assert re.search(r"the list at It\.a\[[12]\]\.tags\[item\]\[value\]\. .*copy\.deepcopy", error)


def test_write_after_a_container_was_saved_does_not_reach_the_leaders_copy(shop, monkeypatch):
    """A finalizer can run at any time, such as while another attribute is encoded."""
    shop.changes(lambda it: it.b.update({0: Item()}))
    late = []

    def interrupted(encode):
        return lambda self, value, meter: (
            value.count == -1 and late and late.pop()(),
            encode(self, value, meter),
        )[1]

    def write(machine):
        late.append(lambda view=machine.a: view.pop(3))
        machine.b[0].count = -1
        machine.b[len(machine.b)] = Item()

    wraps(PlannedWriter.write, interrupted).plant(monkeypatch)
    shop.changes(write)
    assert not late
    returns(Elements.can_keep_writes, True).plant(monkeypatch)
    shop.changes(lambda it: it.b.update({0: Item()}))
    with pytest.raises(AssertionError, match="the replicas differ"):
        shop.changes(write)


@pytest.mark.slow
@pytest.mark.parametrize("is_indexed", [False, True])
def test_put_all_has_the_result_of_single_puts_and_spares_a_fork(is_indexed):
    def contents(rows):
        found = [rows.find(key) for _, key, _ in rows.after(None)] if is_indexed else None
        return repr([*rows.after(None)]), found, rows.count, rows.length, rows.has_encoded_values

    random = Random(1)
    together, singly = Collection(is_indexed=is_indexed), Collection(is_indexed=is_indexed)
    for turn in range(60):
        start, step = random.randrange(700), random.choice([1, 1, 1, 2, -1])
        rows = [
            (n, f"{n}{'!' * (random.random() < 0.002)}", random.choice([turn, "ab" * turn]))
            for n in range(start, start + step * random.randrange(600), step)
        ]
        rows = [(n, key, b"x") for n, key, _ in rows] if turn == 50 else rows
        before = contents(fork := together.fork())
        together.put_all(rows)
        for row in rows:
            singly.put(*row)
        assert (contents(together), contents(fork)) == (contents(singly), before)
