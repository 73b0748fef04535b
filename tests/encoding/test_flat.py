"""A flat value skips the round trip, and that never changes what a codec accepts."""

import random
from dataclasses import dataclass, field, make_dataclass
from enum import IntEnum
from typing import Annotated, Any, Literal, NamedTuple

import attrs
import pytest
from msgspec import UNSET, Meta, Struct, defstruct
from pydantic import BaseModel, create_model

from mosaik.collections.replica.elements import Elements
from mosaik.encoding.codec import Codec
from mosaik.encoding.flat import FLAT, quick_estimates
from mosaik.encoding.records import Since, StoredAs
from mosaik.encoding.wire_type import extended
from mosaik.errors import CodecError, FrameTooLarge


class Level(IntEnum):
    LOW = 1


class Text(str):
    __slots__ = ()


TYPES = [int, float, str, bytes, bool, str | None, int | str, float | Literal[1], Level, Any]
TYPES += [Annotated[int, Meta(ge=1)], Annotated[str, Meta(max_length=1)], list[int]]
TYPES += [float | Annotated[int, Meta(ge=1)], Annotated[float, Meta(le=1)] | None]
VALUES = [None, True, 0, 1, -1, 2**64 - 1, 2**64, -(2**63) - 1, 0.5, -0.0, float("nan"), 1e999]
VALUES += ["", "é", "ab", "\ud800", b"", b"ab", Text("a"), Level.LOW, UNSET, (1,), [1], ["a"]]


def double(self: Any) -> None:
    self.it = self.it * 2


def restore(self: Any, state: Any) -> None:
    BaseModel.__setstate__(self, state)
    double(self)


class Doubling:
    def __get__(self, instance: Any, owner: Any) -> Any:
        return self if instance is None else vars(instance)["kept"]

    def __set__(self, instance: Any, value: Any) -> None:
        vars(instance)["kept"] = value * 2


def holders(of: Any) -> Any:
    """Yield types that hold the type ``of``, each with a function that puts a value into it."""
    yield of, lambda it: it
    yield list[of], lambda it: [it, it]
    yield Annotated[list[of], Meta(max_length=1)], lambda it: [it, it]
    one = [("it", of)]
    records = [
        defstruct("Plain", one),
        defstruct("Array", one, array_like=True, tag=True),
        defstruct("Sparse", [("it", of, 0)], omit_defaults=True, rename="upper"),
        defstruct("Added", [("it", Annotated[of, Since(2)], 0)]),
        defstruct("Renamed", [("it", Annotated[of, StoredAs("was")])]),
        defstruct("Hooked", one, namespace={"__post_init__": double}),
        make_dataclass("Plain", one),
        make_dataclass("Slots", one, slots=True, frozen=True),
        make_dataclass("Hooked", one, namespace={"__post_init__": double}),
        make_dataclass("Described", [("it", of, field(default=Doubling()))]),
        make_dataclass("Listed", one, bases=(list,)),
        attrs.make_class("Plain", {"it": attrs.field(type=of)}),
        attrs.make_class("Hooked", {"it": attrs.field(type=of), "__attrs_post_init__": double}),
        NamedTuple("Named", one),
    ]
    for cls in records:
        yield cls, cls
    yield records[0], type("Derived", (records[0],), {})
    model = create_model("Model", it=(of, ...))
    for cls in model, type("Restored", (model,), {"__setstate__": restore}):
        yield cls, lambda it, cls=cls: cls.model_construct(it=it)


def outcome(codec: Codec[Any], value: Any) -> bytes | str:
    try:
        return codec.encode_checked(value)
    except CodecError as error:
        return str(error)


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(it, marks=pytest.mark.slow) for it in range(1, len(TYPES)))]
)
def test_quick_path_agrees_with_the_round_trip(seed: int) -> None:
    draw, compared = random.Random(seed), 0
    for held, hold in holders(TYPES[seed]):
        of, strict = draw.choice([held, extended(held)]), draw.random() < 0.5
        try:
            full = Codec[Any](of, strict=strict, estimate=None)
        except CodecError:
            continue
        quick = Codec[Any](of, strict=strict)
        for each in [*VALUES, draw.getrandbits(64), draw.random(), chr(draw.randrange(0x110000))]:
            try:
                value = hold(each)
            except TypeError:  # It cannot be doubled.
                continue
            assert outcome(quick, value) == outcome(full, value), (of, value)
            compared += 1
    assert compared > 400


class Tick(Struct):
    count: int
    note: str | None = None


@dataclass
class Order:
    count: int
    price: float = 1


class Customer(BaseModel):
    count: int


@pytest.mark.parametrize("make", [Tick, Order, lambda it: Customer.model_construct(count=it)])
def test_field_that_is_declared_as_a_number_is_measured_unless_it_holds_one(make: Any) -> None:
    cls = type(make(1))
    assert quick_estimates(cls)[cls](make(1)) == FLAT
    codec, huge = Codec[Any](cls, limit=1 << 20), make(["x" * 200_000] * 50)
    for encode in codec.encode, codec.encode_checked, lambda it: codec.encode_all([it]):
        with pytest.raises(FrameTooLarge, match=r"takes at least 10000\d\d\d bytes"):
            encode(huge)
    with pytest.raises(FrameTooLarge, match="takes at least"):
        Codec[Any](list[str], limit=1 << 20).encode_checked(huge.count)


@pytest.mark.parametrize(("good", "bad"), [(1, 2**64), (1, True), ("é", "\ud800"), (b"a", "a")])
def test_collection_encodes_many_atoms_as_it_encodes_one(good: Any, bad: Any) -> None:
    elements = Elements(type(good))
    assert elements.encode_all([good, good]) == [elements.encode(good)] * 2
    with pytest.raises(CodecError):
        elements.encode_all([good, bad])
