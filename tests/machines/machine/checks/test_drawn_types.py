"""A value is stored if and only if it fits its annotation, for drawn types and values.

The oracle `fits` judges Python objects by Python annotations, and uses nothing of mosaik.
"""

from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum, StrEnum
from functools import reduce
from operator import or_
from random import Random
from types import NoneType, UnionType
from typing import (
    Any,
    Generic,
    Literal,
    NotRequired,
    TypedDict,
    TypeVar,
    Union,
    get_args,
    get_origin,
)

import pytest
from pydantic import BaseModel

from mosaik import Machine, Table, command
from mosaik.errors import CodecError
from mosaik.testing import MachineHarness

T = TypeVar("T")


class Status(StrEnum):
    OPEN = "open"
    SHUT = "shut"


class Size(Enum):
    SMALL = 1
    LARGE = 2


class Address(TypedDict):
    city: str
    floor: NotRequired[int]


@dataclass
class Box(Generic[T]):
    item: T


@dataclass
class Animal:
    legs: int


@dataclass
class Dog(Animal):
    pass


class Licence(BaseModel):
    status: Status
    seats: int | None


FIELDS = {
    Animal: {"legs": int},
    Dog: {"legs": int},
    Licence: {"status": Status, "seats": int | None},
}
ATOMS = {
    NoneType: [None],
    bool: [False, True],
    int: [0, 1, 2, 1 << 70],
    float: [1.0, 2.5],
    str: ["", "a", "c", "open", "floor"],
    bytes: [b"a"],
    Decimal: [Decimal(1)],
    date: [date(2030, 1, 1)],
    datetime: [datetime(2030, 1, 1, tzinfo=UTC)],
    Status: [*Status],
    Size: [*Size],
}
LEAVES = [*ATOMS, *FIELDS, Address, Literal["a", "b"], Literal[1], Literal[Size.SMALL], Any]
KEYS = [int, str, Literal["a", "b"]]
#: The classes that may stand in for each of these, besides its subclasses.
ALSO = {float: (int,), Decimal: (int,)}
SEQUENCES = (list, tuple, deque)


def fits(value, of):
    origin, arguments = get_origin(of) or of, get_args(of)
    if of is Any:
        return has_fitting_fields(value)
    if origin in (Union, UnionType):
        return any(fits(value, each) for each in arguments)
    if origin is Literal:
        return any(type(value) is type(each) and value == each for each in arguments)
    if origin is Sequence and isinstance(value, str | bytes):
        return True
    if origin is tuple and ... not in arguments:
        is_as_long = isinstance(value, SEQUENCES) and len(value) == len(arguments)
        return is_as_long and all(map(fits, value, arguments, strict=False))
    if origin in (*SEQUENCES, Sequence, frozenset):
        family = (set, frozenset) if origin is frozenset else SEQUENCES
        return isinstance(value, family) and all(fits(each, arguments[0]) for each in value)
    if origin in (dict, Mapping):
        return isinstance(value, dict) and all(fits(it, tuple[arguments]) for it in value.items())
    if of is Address:
        is_complete = isinstance(value, dict) and fits(value.get("city"), str)
        return is_complete and fits(value.get("floor", 0), int) and has_fitting_fields(value)
    if origin is Box:
        return isinstance(value, Box) and fits(value.item, arguments[0])
    if of is Status:
        return isinstance(value, str) and value in ("open", "shut")
    if of is Decimal and isinstance(value, bool):
        return False
    return isinstance(value, (of, *ALSO.get(of, ()))) and has_fitting_fields(value)


def has_fitting_fields(value):
    """A record keeps the types of its fields, wherever it is."""
    if isinstance(value, Box):
        return has_fitting_fields(value.item)
    if isinstance(value, (*SEQUENCES, dict)):
        return all(map(has_fitting_fields, value.values() if isinstance(value, dict) else value))
    return all(fits(getattr(value, name), of) for name, of in FIELDS.get(type(value), {}).items())


def draw_type(random, depth):
    if not depth or random.random() < 0.2:
        return random.choice(LEAVES)
    one, other, key = (
        draw_type(random, depth - 1),
        draw_type(random, depth - 1),
        random.choice(KEYS),
    )
    containers = [list[one], deque[one], Sequence[one], tuple[one, ...], tuple[one, other]]
    others = [dict[key, one], Mapping[key, one], frozenset[key], Box[one], one | other, one | None]
    return random.choice(containers + others)


def draw_value(random, of, slips):
    """Draw a value of the type `of`. Each part has another type with the probability `slips`."""
    if of is Any or random.random() < slips:
        return draw_value(random, draw_type(random, random.randrange(2)), slips / 2)
    origin, arguments = get_origin(of) or of, get_args(of)
    count = random.choice([0, 1, 2, 2, 3, 3, 5])

    def part(declared):
        return draw_value(random, declared, slips)

    def key():
        return draw_value(
            random, random.choice(KEYS) if random.random() < slips else arguments[0], 0
        )

    if origin in (Union, UnionType):
        return part(random.choice(arguments))
    if origin is Literal:
        return random.choice(arguments)
    if origin is tuple and ... not in arguments:
        return random.choice(SEQUENCES)(map(part, arguments + arguments[: random.random() < slips]))
    if origin in (*SEQUENCES, Sequence):
        return random.choice(SEQUENCES)(part(arguments[0]) for _ in range(count))
    if origin is frozenset:
        return random.choice([set, frozenset])(key() for _ in range(count))
    if origin in (dict, Mapping):
        return {key(): part(arguments[1]) for _ in range(count)}
    if of is Address:
        keys = random.choice([["city"], ["city", "floor"], ["city", "other"], ["floor"]])
        return {it: part({"city": str, "floor": int}.get(it, Any)) for it in keys}
    if origin is Box:
        return Box(part(arguments[0]))
    if of in FIELDS:
        return getattr(of, "model_construct", of)(**{k: part(v) for k, v in FIELDS[of].items()})
    return random.choice(ATOMS[of])


def machine_for(types, values):
    """Return a machine that holds each type in a table, in a record's field and in an attribute."""
    records = [make_dataclass(f"Record{at}", [("field", of)]) for at, of in enumerate(types)]
    annotations = {"named": reduce(or_, [Status, Size, Box[Any], *FIELDS], None)}
    for at, of in enumerate(types):
        annotations[f"rows{at}"] = Table[int, of]
        annotations[f"record{at}"] = records[at] | None
        annotations[f"whole{at}"] = of | None

    def store(self, at: int, place: int) -> None:
        value = values.pop()
        if place == 0:
            getattr(self, f"rows{at}")[0] = value
        elif place == 1:
            setattr(self, f"record{at}", records[at](value))
        else:
            setattr(self, f"whole{at}", value)

    body = {name: None for name in annotations if not name.startswith("rows")}
    body |= {"__annotations__": annotations, "__module__": __name__, "store": command(store)}
    return type(Machine)("Drawn", (Machine,), body, name="drawn")


@pytest.mark.parametrize("seed", range(2))
def test_value_is_stored_if_and_only_if_it_fits(seed):
    random, values, verdicts = Random(seed), [], []
    types = [draw_type(random, random.randrange(4)) for _ in range(25)]
    machine = machine_for(types, values)
    harness = MachineHarness(machine)
    runner = harness.machine._mosaik_runner
    for at, of in enumerate(types):
        # One harness sees many values of a type, so a verdict that is wrongly reused shows.
        for _ in range(30):
            value, place = draw_value(random, of, random.choice([0, 0.1, 0.3])), random.randrange(3)
            values[:] = [value]
            before = [*runner.rows.snapshot()]
            try:
                runner.execute(machine.store(at, place), harness._context())
                is_stored = True
            except CodecError as error:
                assert "which the annotation does not allow" in str(error)  # noqa: PT017
                assert [*runner.rows.snapshot()] == before
                is_stored = False
            assert is_stored == fits(value, of | None if place == 2 else of), (of, place, value)
            verdicts.append(is_stored)
    assert 0.1 < verdicts.count(False) / len(verdicts) < 0.5
