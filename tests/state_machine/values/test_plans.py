"""Plans and templates must give the bytes, the values and the errors of the general writer and reader."""

# pyright: reportPrivateUsage=false

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from functools import partial
from random import Random
from typing import Any, Final, NoReturn, cast
from unittest.mock import patch

import pydantic
import pytest

from mosaik.errors import CodecError, TimeLimitExceeded
from mosaik.machines.machine import cells
from mosaik.machines.machine.rows import templates
from mosaik.state_machine.values import keys, plans, shapes, stream
from mosaik.state_machine.values.classes import ANY_VALUE, Classes
from mosaik.state_machine.values.copying import copy_value
from mosaik.state_machine.values.result_codec import ResultCodec
from tests.state_machine.values import generative, timed_records
from tests.state_machine.values.everyday import Declared, Node, Plan, Point, Price, describe


@dataclass
class Order:
    total: Any = Decimal("1.50")
    plan: Plan = Plan.FREE
    placed: datetime = datetime(2026, 1, 2, tzinfo=UTC)
    tags: list[str] = field(default_factory=lambda: ["new"])


class UrgentOrder(Order):
    pass


class UndeclaredOrder(Order):
    pass


class Text(str):
    __slots__ = ()


@dataclass(slots=True)
class Base:
    amount: int


class Doubling(Base):
    """A property hides the slot, and must not run when a value is read."""

    __slots__ = ("amount",)


_SLOT: Final = vars(Base)["amount"]
type.__setattr__(
    Doubling, "amount", property(_SLOT.__get__, lambda it, to: _SLOT.__set__(it, 2 * to))
)


@dataclass
class WithDefault(Base):
    """A default hides the slot, so the value is in the instance's dict."""

    amount: int = 0


TYPES: Final = (Declared, Order, UrgentOrder, Doubling, WithDefault)


def _refuse(*_: object) -> NoReturn:
    raise plans.Unplanned


def _not_flat(*_: object) -> None:
    return None


def _split_as_time(_: object, value: Any) -> shapes.Split:
    return shapes.STANDARD["time"].split(value)


def _without_plans() -> AbstractContextManager[object]:
    stack = ExitStack()
    stack.enter_context(patch.object(plans.PlannedWriter, "write", _refuse))
    stack.enter_context(patch.object(cells, "read_planned", _refuse))
    stack.enter_context(patch.object(plans.PlannedWriter, "write_flat", _not_flat))
    stack.enter_context(patch.object(templates.Templates, "read", _not_flat))
    stack.enter_context(patch.object(shapes._Model, "split", shapes._Object.split))
    stack.enter_context(patch.object(shapes._DateTime, "split", _split_as_time))
    return stack


def _agreed(run: Callable[[], Any]) -> Any:
    """Return a function's result or the text of its error, which must not depend on plans."""

    def outcome() -> Any:
        try:
            return run()
        except (CodecError, RecursionError) as error:
            return repr(error)

    with _without_plans():
        expected = outcome()
    # The second run uses what the first has learnt.
    is_same = outcome() == outcome() == expected  # pytest would be slow to explain a difference.
    assert is_same, f"plans differ from {expected!r:.300}"
    return expected


class Codec:
    def __init__(self, *types: Any, omits_since: bool = False) -> None:
        self.classes = Classes(types, omits_since=omits_since)
        self.cells = cells.CellCodec(self.classes)

    def write(self, value: Any) -> Any:
        cell, headers, objects = self.cells.encode(value, "value", lambda: None)
        return cell, [*headers], {*objects}

    def read(self, cell: bytes, headers: list[bytes]) -> tuple[str, bool]:
        """Describe a cell's value, and say whether queries may share it."""
        by_id = {cells.header_id(each): each for each in headers}
        value, size = self.cells.decode_sized(cell, by_id.__getitem__)
        return describe(value), size > 0

    def compare(self, value: Any, reader: "Codec | None" = None) -> Any:
        """Write and read a value in both ways. Return what `read` does, or the error."""
        written = _agreed(partial(self.write, value))
        if isinstance(written, str):
            return written
        return _agreed(partial((reader or self).read, *written[:2]))


def unusual_values() -> Iterator[Any]:
    yield from (Order(), UrgentOrder(), UndeclaredOrder(), [Order(), Order()], Point(Point(1)))
    yield from ([Doubling(1)], [WithDefault(1)], (Price(1), Plan.PAID), (Plan.FREE, Decimal(1)))
    yield from map(Order, (1.5, None, Text("a"), object(), Plan.PAID, 2**70, {8, 1}, {(1,), "a"}))
    yield from ({Node(1): 1}, {(Node(1),): 1}, {Node(1)}, {1: Node(1)})
    yield from ({8, 1}, {8, 1}, [1], [2], [Text("a")], Price(1), Plan.FREE, (2**70,))
    yield (order := Order())
    order.total = order.tags
    yield order
    order.total = order
    yield order
    del order.total  # The class has a default for it.
    yield order
    del order.tags
    yield order
    vars(order).update(extra=[1], total=1)
    yield order


def test_plans_agree_on_unusual_values() -> None:
    retiring = Codec(*TYPES)
    retiring.classes.omitted[Order] = {"plan": Plan.FREE, "tags": ANY_VALUE}
    for codec in (Codec(*TYPES), Codec(*TYPES, omits_since=True), retiring):
        for value in unusual_values():
            codec.compare(value)


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [30, pytest.param(1000, marks=pytest.mark.slow)])
def test_plans_agree_on_random_values_that_are_modified_in_place(seeds: int) -> None:
    codec = Codec(*TYPES)
    for random in map(Random, range(seeds)):
        value = [generative._value(random, 3)]
        for _ in range(4):
            assert codec.compare(value)[0] == describe(value)
            target = generative._child(random, value)
            is_shared = random.random() < 0.1
            generative._modify(random, target, value[0] if is_shared else generative._value(random))


@pytest.mark.slow
@pytest.mark.parametrize(
    "omitted", [{}, {"note": ANY_VALUE}, {"note": ""}], ids=["all", "retired", "pending"]
)
def test_plans_agree_on_random_records_with_times(omitted: dict[str, Any]) -> None:
    codec, random = Codec(*timed_records.TYPES), Random(1)
    codec.classes.omitted.update(dict.fromkeys(timed_records.RECORDS, omitted) if omitted else {})
    results = ResultCodec(timed_records.TYPES)
    for _ in range(250):
        value = timed_records.random_record(random)
        outcome = codec.compare(value)
        expected = describe(value).replace(", text=str('cached')", "")
        assert omitted or "Moment" in outcome or outcome[0] == expected
        _agreed(partial(results.encode, [value, timed_records.random_time(random)]))


def test_models_from_one_template_need_no_walk_and_share_nothing_mutable() -> None:
    codec = Codec(*timed_records.TYPES)
    visit = timed_records.Visit(at=[datetime(2026, 1, 2, tzinfo=UTC)])
    codec.compare(visit)
    with patch.object(cells.CellCodec, "_read", None):
        one, other = (codec.cells.decode(codec.write(visit)[0], bytes) for _ in range(2))
    one.note = one.at.pop()
    assert describe(other) == describe(visit)


def _row(structure: Random, atoms: Random, depth: int = 3) -> Any:
    """Return a value of which `structure` chooses the classes and lengths, and `atoms` the rest."""
    if not depth or structure.random() < 0.2:
        return structure.choice(
            [
                atoms.choice([0, False, -0.0, None, "a", b"a", 2**70, [], {}]),
                timed_records.random_time(atoms),
                atoms.choice([*Plan]),
                Decimal(atoms.randrange(100)) / 10,
            ]
        )
    parts = [_row(structure, atoms, depth - 1) for _ in range(structure.randrange(4))]
    keys = atoms.sample(
        structure.choice([["a", "b", "c"], [1, "1", None], [(1,), Plan.FREE, 1]]), len(parts)
    )
    containers = [parts, tuple(parts), dict(zip(keys, parts, strict=True)), {*keys}]
    return structure.choice(
        [*containers, Order(parts), Point(parts), timed_records.Visit(at=parts)]
    )


@pytest.mark.parametrize("seeds", [6, pytest.param(300, marks=pytest.mark.slow)])
def test_rows_of_one_structure_are_read_and_copied_exactly_and_share_nothing(seeds: int) -> None:
    for seed in range(seeds):
        codec, atoms = Codec(*TYPES, *timed_records.TYPES), Random(-seed)
        rows = [[_row(Random(seed), atoms)] for _ in range(6)]
        for row in rows:
            assert codec.compare(row)[0] == describe(row)
        read = [codec.cells.decode(codec.write(row)[0], bytes) for row in rows * 2]
        read += map(copy_value, read[:6])
        assert [*map(describe, read)] == [*map(describe, rows)] * 3
        objects = [codec.write(it)[2] for it in read]
        assert len(set[int]().union(*objects)) == sum(map(len, objects))


@pytest.mark.parametrize("cls", [Base, WithDefault])
def test_flat_records_are_read_together_only_if_all_are_alike(cls: type[Base]) -> None:
    codec, atoms = Codec(*TYPES, Base), [0, False, -0.0, None, "\ud800", b"a", 2**70]
    rows = [*map(cast("Any", cls), atoms)]
    expected, alike = [codec.compare(it)[0] for it in rows], [codec.write(it)[0] for it in rows]
    assert [*map(describe, codec.cells.decode_flat(alike) or ())] == expected
    for other in 1, "text", None, alike[0][1:], codec.write(Order())[0], codec.write(Price(1))[0]:
        assert codec.cells.decode_flat([*alike, other]) is None
        assert codec.cells.decode_flat([other, *alike]) is None


def test_rows_share_the_keys_of_their_dicts_only_if_those_are_the_same_texts() -> None:
    codec = Codec()
    for key in "first", "other", 1, True, 1.0:
        assert codec.compare([{key: 0}])[0] == describe([{key: 0}])
    [(one,)], [(other,)] = (
        codec.cells.decode(codec.write([{"first": it}])[0], bytes) for it in (1, 2)
    )
    assert one is other


@pytest.mark.parametrize("depth", [17, 64])
def test_deep_value_needs_no_general_reader(depth: int) -> None:
    codec, value = Codec(), tuple[Any, ...]()
    for _ in range(depth - 1):
        value = (value,)
    expected = codec.compare(value)
    with patch.object(cells, "Reader", None):
        assert codec.read(*codec.write(value)[:2]) == expected


def test_common_keys_of_a_table_have_the_sort_keys_of_the_general_path() -> None:
    for key in 0, 1, 255, 256, -1, 2**64 - 1, 2**64, "", "a\0b", "\ud800":
        assert keys.table_sort_key_of(key) == keys.sort_key_of(key)
    for moment in map(timed_records.random_time, map(Random, range(30))):
        general = timed_records.Moment.combine(moment, moment.timetz())
        assert keys.table_sort_key_of(moment) == keys.table_sort_key_of(general)


@pytest.mark.slow
def test_plans_agree_on_values_of_changed_classes() -> None:
    class Model(pydantic.BaseModel):
        a: Any
        _seen: int = 1

    record = partial(make_dataclass, "Model")
    versions: list[Any] = [
        Model,
        pydantic.create_model("Model", a=(Any, ...)),
        record([("a", Any)]),
        record([("a", Any)], frozen=True, slots=True),
        record([("a", Any), ("b", Any, field(default_factory=list[int]))], frozen=True),
        record([("a", Any), ("b", int, field(default=1))]),
    ]
    make_enum: Any = partial(Enum, "Plan")
    enums = [Plan, *map(make_enum, ({"GRATIS": "free"}, {"FREE": "other"}, {"PAID": 1}))]
    writers = {cls: Codec(cls, Plan) for cls in versions}
    for reader in (Codec(cls, enum) for cls in versions for enum in enums):
        reader.classes.default_of = lambda _, it: 7 if it.name == "_seen" else it.fixed_default()
        for cls, writer in writers.items():
            writer.compare(cls(a=Plan.FREE), reader)


def test_plans_agree_on_incomplete_cells() -> None:
    codec = Codec(Order)
    cell, headers, _ = codec.write(Order())
    tokens = stream.unpack(cell)
    for end in range(len(tokens) - 1):
        assert "incomplete" in _agreed(
            partial(codec.read, stream.pack([*tokens[:end], None]), headers)
        )


@pytest.mark.slow
def test_plans_agree_on_a_value_deeper_than_the_stack() -> None:
    codec, value = Codec(), list[Any]()
    for _ in range(2000):
        value = [value]
    cell, (header,), _ = _agreed(partial(codec.write, value))
    assert _agreed(lambda: codec.write(codec.cells.decode(cell, lambda _: header))[0]) == cell


def test_ordinary_record_needs_no_general_writer_or_reader() -> None:
    codec, value = Codec(*TYPES), Order({"a": {1, 2}})
    expected = codec.compare(value)
    with patch.object(cells, "Writer", None), patch.object(cells, "Reader", None):
        assert codec.read(*codec.write(value)[:2]) == expected


def test_field_whose_default_hides_an_inherited_slot_keeps_its_value() -> None:
    assert Codec(*TYPES).compare([WithDefault(5)])[0] == describe([WithDefault(5)])


def test_writing_a_large_value_ends_when_the_time_is_up() -> None:
    def check() -> None:
        raise TimeLimitExceeded("late")

    with pytest.raises(TimeLimitExceeded):
        Codec(Order).cells.encode([Order() for _ in range(100)], "value", check)
