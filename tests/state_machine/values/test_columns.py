"""Values that are encoded together must get the cells, headers and identities that each gets alone."""

from copy import deepcopy
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from random import Random
from typing import Any

import pytest

from mosaik.machines.machine.cells import CellCodec
from mosaik.state_machine.values.classes import ANY_VALUE, Classes
from tests.state_machine.values import timed_records
from tests.state_machine.values.everyday import Node, Plan


@dataclass
class Order:
    total: Any = 0
    plan: Plan = Plan.FREE
    paid: datetime | None = None
    tags: Any = field(default_factory=list)


def compare(values, omitted=()):
    """Return the number of values that were encoded together."""
    classes = Classes((Order, Node, *timed_records.TYPES))
    classes.omitted.update(omitted)
    codec, count = CellCodec(classes), 0
    for group, cells, headers in codec.encode_alike(values, lambda: None):
        for at, position in enumerate(group.positions):
            objects = [column[at] for column in group.objects]
            if len({*objects}) == len(objects):
                cell, expected, identities = codec.encode(values[position], "it", lambda: None)
                assert (cells[at], [*headers], {*objects}) == (cell, [*expected], {*identities})
                count += 1
    return count


def orders(count=200):
    paid = datetime(2026, 1, 2, tzinfo=UTC)
    return [
        Order(Decimal(n), [*Plan][n % 2], paid if n % 3 else None, [f"t{n}"] * (n % 5 < 2))
        for n in range(count)
    ]


def test_records_with_enums_optional_fields_and_lists_are_all_encoded_together():
    assert compare(orders()) == 200


def test_atoms_of_any_class_may_share_a_column():
    atoms = [0, False, -0.0, None, "a", "\ud800", b"a", 2**70]
    assert compare([Order(it) for it in atoms * 3]) == 24
    assert compare([(it, 1) for it in atoms * 3]) == 24


@pytest.mark.parametrize("seeds", [3, pytest.param(40, marks=pytest.mark.slow)])
def test_random_records_get_the_cells_that_they_get_alone(seeds):
    for random in map(Random, range(seeds)):
        kinds = [timed_records.random_record(random) for _ in range(8)]
        assert compare([deepcopy(random.choice(kinds)) for _ in range(200)]) > 20


def cyclic():
    order = Order()
    order.tags.append(order)
    return order


UNUSUAL = {
    "set": lambda: Order(tags={8, 1}),
    "cycle": cyclic,
    "mutable key": lambda: Order(tags={Node(1): 1}),
    "unsupported": lambda: Order(object()),
    "long list": lambda: Order(tags=[0] * 1000),
    "long text": lambda: Order("a" * 1000),
    "large integer": lambda: 2**70,
}


@pytest.mark.parametrize("kind", UNUSUAL)
def test_unusual_values_are_left_out_and_the_others_are_not(kind):
    assert compare([UNUSUAL[kind]() for _ in range(20)] + [(n, n) for n in range(20)]) == 20


def test_record_with_a_retired_field_is_left_out():
    assert compare(orders(), {Order: {"total": ANY_VALUE}}) == 0
