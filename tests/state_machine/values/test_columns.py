"""Values that are encoded together must get the cells, headers and identities that each gets alone."""

from collections import deque
from contextlib import nullcontext
from copy import deepcopy
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from random import Random
from typing import Any
from unittest.mock import patch

import pytest

from mosaik.errors import CodecError, FrameTooLarge
from mosaik.machines.machine.cells import CellCodec
from mosaik.state_machine.values.classes import ANY_VALUE, Classes
from mosaik.state_machine.values.plans import PlannedWriter, Unplanned
from mosaik.state_machine.values.stream import pack, unpack
from tests.state_machine.values import timed_records
from tests.state_machine.values.everyday import Node, Plan


@dataclass
class Order:
    total: Any = 0
    plan: Plan = Plan.FREE
    paid: datetime | None = None
    tags: Any = field(default_factory=list)


def refuse(*_):
    raise Unplanned


def compare(values, omitted=()):
    """Return the number of values that were encoded together."""
    classes = Classes((Order, Node, *timed_records.TYPES))
    classes.omitted.update(omitted)
    codec, plain, count = CellCodec(classes), CellCodec(classes), 0
    for group, cells, headers in codec.encode_alike(values, lambda: None):
        for at, position in enumerate(group.positions):
            objects = [column[at] for column in group.objects]
            if len({*objects}) == len(objects):
                with patch.object(PlannedWriter, "write", refuse):
                    cell, expected, identities = plain.encode(values[position], "it", lambda: None)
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


def varied(random):
    """Return a record whose containers of atoms have any length. Its other parts have a few structures."""
    atoms = [0, True, 1.5, None, "a", "\ud800", b"a", 2**70]
    items = [random.choice(atoms) for _ in range(random.randrange(20))]
    paid = datetime(2026, 1, 2, 3, 4, 5, random.randrange(2), UTC, fold=random.randrange(2))
    payload = {f"k{at}": it for at, it in enumerate(items[random.randrange(3) :])}
    tags = [Order(payload, paid=paid)] if random.randrange(2) else items
    return Order(tuple(items[:3]), random.choice([*Plan]), random.choice([paid, None]), tags)


def test_containers_of_atoms_are_encoded_together_whatever_their_lengths():
    random = Random(1)
    assert compare([varied(random) for _ in range(256)]) > 200
    for container in list, tuple, deque, dict.fromkeys:
        assert compare([container(range(n % 50)) for n in range(100)]) == 100


def written(value, *, is_planned):
    codec = CellCodec(Classes((Order, Node, *timed_records.TYPES)))
    with nullcontext() if is_planned else patch.object(PlannedWriter, "write", refuse):
        try:
            cell, headers, objects = codec.encode(value, "it", lambda: None)
        except CodecError as error:
            return str(error)
    return cell, [*headers], {*objects}


def assert_written_as_by_the_general_writer(value):
    is_same = written(value, is_planned=True) == written(value, is_planned=False)
    assert is_same  # pytest would be slow to explain a difference.


@pytest.mark.parametrize("seeds", [2, pytest.param(60, marks=pytest.mark.slow)])
def test_long_containers_get_the_cells_of_the_general_writer(seeds):
    for random in map(Random, range(seeds)):
        kinds = [1, (), *(timed_records.random_record(random) for _ in range(3))]
        items = [
            varied(random) if random.randrange(3) else deepcopy(random.choice(kinds))
            for _ in range(random.choice([64, 257, 400]))
        ]
        container = random.choice([list, tuple, deque, lambda it: dict(enumerate(it))])
        assert_written_as_by_the_general_writer(Order(tags=container(items)))


@pytest.mark.parametrize(("one", "other"), [(0, 1), (0, 50), (1, 50), (49, 50), (50, 290)])
def test_object_that_two_items_share_stays_shared(one, other):
    items = [Order(tags=[n]) for n in range(300)]
    items[one].tags = items[other].tags
    assert_written_as_by_the_general_writer(items)


@pytest.mark.parametrize("kind", UNUSUAL)
def test_long_list_of_unusual_values_gets_the_cell_or_the_error_of_the_general_writer(kind):
    assert_written_as_by_the_general_writer([*orders(50), *(UNUSUAL[kind]() for _ in range(20))])


def test_items_of_a_long_list_need_no_walk():
    items = [Order(n, tags=[n] * (n % 9)) for n in range(256)]
    with patch.object(
        PlannedWriter, "_write", autospec=True, side_effect=PlannedWriter._write
    ) as write:
        written(items, is_planned=True)
    assert write.call_count < 10


def test_long_list_that_repeats_a_text_is_refused_before_it_is_built():
    items = [Order(tags=["a" * 500] * (n % 9)) for n in range(1000)]
    with patch("mosaik.machines.machine.cells.pack", None), pytest.raises(FrameTooLarge):
        CellCodec(Classes([Order])).encode(items, "it", lambda: None, 100_000)


@pytest.mark.parametrize("count", [3, 100])
def test_dict_is_read_in_order_unless_its_keys_have_become_equal(count):
    codec, value = CellCodec(Classes(())), {count - n: str(n) for n in range(count)}
    cell, (header,), _ = codec.encode(value, "it", lambda: None)
    assert [*codec.decode(cell, lambda _: header).items()] == [*value.items()]
    first, _, *rest = unpack(cell)
    with pytest.raises(CodecError, match="are equal now"):
        codec.decode(pack([first, float(first), *rest]), lambda _: header)
