"""Pydantic models and unions of dataclasses arrive unchanged, and their validators run only once."""

from __future__ import annotations  # as in many applications

import subprocess
import sys
from dataclasses import dataclass, make_dataclass
from datetime import UTC, datetime
from enum import Enum
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypedDict, TypeVar
from uuid import UUID, uuid4

import attrs
import msgspec
import pytest
from msgspec.msgpack import decode, encode
from pydantic import (
    AwareDatetime,
    BaseModel,
    ConfigDict,
    Field,
    HttpUrl,
    PositiveInt,
    RootModel,
    field_validator,
)

from mosaik.cli.log.dump import decode_payload
from mosaik.encoding.codec import Codec, decode_json
from mosaik.encoding.declared_types import require_round_trip
from mosaik.encoding.type_info import find_unhashable, has_bounded_depth
from mosaik.errors import CodecError
from mosaik.state_machine.values.result_codec import ResultCodec

T = TypeVar("T")


class Seat(BaseModel, frozen=True):
    row: PositiveInt
    letter: str = "A"


class Order(BaseModel):
    who: str = Field(alias="customerName")
    seats: frozenset[Seat] = frozenset()
    id: UUID = Field(default_factory=uuid4)
    at: AwareDatetime = Field(default_factory=lambda: datetime.now(UTC))

    @field_validator("who")
    @classmethod
    def _add_title(cls, who: str) -> str:
        return f"Dr {who}"


class Tree(BaseModel):
    children: list[Tree] = []


class Page(BaseModel, Generic[T]):
    items: list[T]


class Names(RootModel[list[str]]):
    pass


class Holder(msgspec.Struct, Generic[T], array_like=True, tag=1):
    item: T


@dataclass
class Listing(Generic[T]):
    page: Page[T]


class Row(NamedTuple):
    seat: Seat
    price: int = 0


class Ticket(TypedDict, total=False):
    seat: Seat


@dataclass
class Reserve:
    seat: Seat


@attrs.define
class Release:
    row: int


class Cancel(BaseModel):
    __tag__ = "cancel"
    type: Literal["refund"] = "refund"


SEAT = Seat(row=1)
ORDER = Order(customerName="ann", seats=frozenset({SEAT, Seat(row=2)}))
Command = Reserve | Release | Cancel
VALUES: list[tuple[Any, Any]] = [
    (Order, ORDER),
    (Tree, Tree(children=[Tree(children=[Tree()])])),
    (Page[Seat], Page[Seat](items=[SEAT])),
    (Listing[int], Listing(Page[int](items=[1]))),
    (Names, Names(["ann"])),
    (Holder[Seat | None], Holder(SEAT)),
    (dict[Seat, tuple[int, Order]], {SEAT: (1, ORDER)}),
    (list[Row], [Row(SEAT)]),
    (list[Ticket], [{"seat": SEAT}, {}]),
    (list[Command | None], [Reserve(SEAT), Release(1), Cancel(), None]),
]


@pytest.mark.parametrize(("of", "value"), VALUES)
def test_value_arrives_equal_as_command_and_as_cached_result(of: Any, value: Any) -> None:
    require_round_trip(of)
    codec, results = Codec[Any](of, strict=True), ResultCodec([of])
    codec.validate([value], [codec.encode(value)])
    assert codec.decode(codec.encode(value)) == value
    assert codec.decode(codec.encode_canonical(value)) == value
    assert results.decode(results.encode(value)) == value


def test_model_keeps_the_fields_that_the_caller_set() -> None:
    codec, results = Codec[Seat](Seat), ResultCodec([Seat])
    for seat in (Seat(row=1), Seat(row=1, letter="A")):
        assert codec.decode(codec.encode(seat)).model_fields_set == seat.model_fields_set
        assert results.decode(results.encode(seat)).model_fields_set == seat.model_fields_set


def test_missing_model_field_gets_its_default_unless_that_is_generated() -> None:
    assert Codec[Seat](Seat).decode(encode({"row": 1})) == SEAT
    with pytest.raises(CodecError, match="`id` would differ between nodes"):
        Codec[Order](Order).decode(encode({"who": "ann"}))


def test_union_member_is_tagged_by_its_name_or_its_own_tag() -> None:
    codec = Codec[Any](Command)
    assert decode_payload(codec.encode(Release(1))) == {"_type": "Release", "row": 1}
    assert decode(codec.encode(Cancel()))["_type"] == "cancel"
    assert codec.encode(Cancel()) == Codec[Any](Cancel).encode(Cancel())
    assert Codec[Any](Release | None).encode(Release(1)) == encode(Release(1))
    assert decode_json(b'{"_type": "Reserve", "seat": {"row": 1}}', Command) == Reserve(SEAT)


def test_canonical_encoding_sorts_a_set_of_models() -> None:
    seats = {Seat(row=row) for row in range(1, 40)}
    encoded = Codec[Any](set[Seat]).encode_canonical(seats)
    assert [seat["row"] for seat in decode(encoded)] == list(range(1, 40))


def test_equal_models_have_one_canonical_encoding() -> None:
    implicit, explicit = Seat(row=1), Seat(row=1, letter="A")
    encode_canonical = Codec[Seat](Seat).encode_canonical
    assert implicit == explicit
    assert encode_canonical(implicit) == encode_canonical(explicit)


def test_only_frozen_model_is_hashable_and_only_flat_model_is_bounded() -> None:
    assert (find_unhashable(Seat), find_unhashable(Order)) == ("", "Order")
    assert has_bounded_depth(Order)
    assert not has_bounded_depth(Tree)


class Aisle(Seat, frozen=True):
    width: int = 1


@pytest.mark.parametrize(
    ("of", "value", "message"),
    [
        (Seat, Aisle(row=1), "Aisle was given for a Seat"),
        (Seat, {"row": -1}, "dict was given for a Seat"),
        (Seat, Seat.model_construct(row="one"), "Expected `int`"),
        (Any, SEAT, "declare its type instead of Any"),
    ],
)
def test_value_that_would_change_is_refused(of: Any, value: Any, message: str) -> None:
    codec = Codec[Any](of)
    with pytest.raises(CodecError, match=message):
        codec.validate([value], [codec.encode(value)])


class Open(BaseModel):
    model_config = ConfigDict(extra="allow")


class Private(BaseModel):
    _cache: int = 0


class Link(BaseModel):
    url: HttpUrl


class Color(Enum):
    RED = "red"


class Plain(BaseModel):
    model_config = ConfigDict(use_enum_values=True)
    color: Annotated[Color | None, Field(description="")]


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("of", "message"),
    [
        (Holder[Open], "at Holder.item: .*remove extra='allow'"),
        (Private, "Private._cache"),
        (Link, "at Link.url: .*HttpUrl cannot be encoded"),
        (Plain, "remove use_enum_values"),
        (Release | make_dataclass("Release", []), "unique `tag`"),
    ],
)
def test_type_that_cannot_arrive_equal_is_refused(of: Any, message: str) -> None:
    with pytest.raises(CodecError, match=message):
        require_round_trip(of)


def test_codec_imports_neither_pydantic_nor_attrs() -> None:
    program = (
        "import sys, dataclasses as d; from mosaik.encoding.codec import Codec;"
        "Codec(d.make_dataclass('A', []) | d.make_dataclass('B', []));"
        "assert not {'pydantic', 'attr'} & set(sys.modules)"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def test_canonical_form_of_a_time_before_the_year_one_is_a_typed_error() -> None:
    with pytest.raises(CodecError, match="years 1 to 9999"):
        Codec[Any](Any).encode_canonical([datetime.fromisoformat("0001-01-01T00:00:00+05:00")])
