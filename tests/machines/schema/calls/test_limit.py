"""What the values of a call count as, and that the count needs no object of the application."""

from collections import OrderedDict
from dataclasses import dataclass
from decimal import Decimal
from pathlib import PurePosixPath
from typing import Annotated, Any, Final
from uuid import UUID

import pytest
from msgspec import Meta, Struct
from msgspec.msgpack import encode
from pydantic import BaseModel

from mosaik import Machine, StoredAs, command
from mosaik.encoding.codec import Codec
from mosaik.errors import CodecError, FrameTooLarge
from mosaik.machines.schema.calls.limit import CallLimit
from mosaik.primitives.pack import Pack, encode_pack
from mosaik.state_machine.protocol.internals import internals_of
from mosaik.state_machine.protocol.value_limit import MAX_VALUES

#: Python's hash of an integer is its remainder by this.
MODULUS: Final = 2**61 - 1


class Wide(BaseModel):
    a: int = 0
    b: int = 0
    c: int = 0
    d: int = 0


class Narrow(Struct, tag=True):
    pass


class Broad(Struct, tag=True):
    a: int = 0
    b: int = 0


@dataclass
class Renamed:
    new: Annotated[list[Wide], StoredAs("old")]


@dataclass(frozen=True)
class Owner:
    id: UUID


class Takes(Machine, name="takes"):
    @command
    def take(
        self,
        numbers: list[int] | None = None,
        blob: bytes = b"",
        text: str = "",
        wide: list[Wide] | None = None,
        either: list[Narrow | Broad] | None = None,
        renamed: Renamed | None = None,
        names: set[str] | None = None,
        prices: dict[Decimal, int] | None = None,
        ids: set[UUID] | None = None,
        owners: set[Owner] | None = None,
        ordered: OrderedDict[UUID, int] | None = None,
        paths: list[PurePosixPath] | None = None,
        matched: Annotated[str, Meta(pattern="^a*$")] = "",
        searched: Annotated[str, Meta(pattern="a*")] = "",
        anything: Any = None,
    ) -> None:
        pass


def new_limit() -> CallLimit:
    limit = internals_of(Takes()).command_limit
    assert isinstance(limit, CallLimit)
    return limit


LIMIT: Final = new_limit()


def call(**arguments: Any) -> bytes:
    return encode({"@": "take", **arguments})


def added(**arguments: Any) -> int:
    return LIMIT.count(call(**arguments)) - LIMIT.count(call())


def is_refused(payload: bytes) -> bool:
    try:
        LIMIT.check(payload)
    except FrameTooLarge:
        return True
    return False


def nested(value: Any, levels: int) -> Any:
    for _ in range(levels):
        value = [value]
    return value


@pytest.mark.parametrize(
    ("name", "item", "expected"),
    [
        ("numbers", 7, 1),
        ("wide", {"a": 1, "b": 2, "c": 3, "d": 4}, 9),
        ("either", {"type": "Narrow"}, 6),
        ("names", "a", 3),
        ("paths", "a/b", 9),
    ],
)
def test_item_counts_as_documented(name: str, item: Any, expected: int) -> None:
    assert added(**{name: [item] * 5}) - added(**{name: []}) == 5 * expected


def test_limit_allows_exactly_its_number_and_the_error_names_the_call() -> None:
    room = MAX_VALUES - LIMIT.count(call(numbers=[]))
    assert LIMIT.count(call(numbers=[0] * room)) == MAX_VALUES
    with pytest.raises(FrameTooLarge, match=r"command Takes\.take has more than 100,000 values"):
        LIMIT.check(call(numbers=[0] * (room + 1)))


def test_text_that_is_too_long_for_its_pattern_is_refused_with_a_remedy_that_works() -> None:
    with pytest.raises(FrameTooLarge, match=r"start its pattern with \^"):
        LIMIT.check(call(searched="a" * 6000))
    assert not is_refused(call(matched="a" * 6000))


def test_long_bytes_and_plain_texts_are_cheap() -> None:
    assert added(blob=bytes(2 << 20), text="a" * (2 << 20)) < MAX_VALUES / 50


def test_short_call_is_under_half_of_the_limit() -> None:
    size = LIMIT.light_bytes - 40
    shapes: list[dict[str, Any]] = [
        {"wide": [{}] * size},
        {"searched": "a" * size},
        {"paths": [""] * size},
    ]
    for arguments in shapes:
        assert LIMIT.count(call(**arguments)) < MAX_VALUES / 2


def test_truncated_call_is_refused_before_it_is_decoded() -> None:
    with pytest.raises(CodecError, match="not a call"):
        LIMIT.check(call(wide=[{}] * MAX_VALUES)[:-1])


@pytest.mark.parametrize("levels", [128, 100_000])
def test_call_that_is_nested_too_deeply_is_refused(levels: int) -> None:
    with pytest.raises(FrameTooLarge, match="nested more than 128 levels"):
        LIMIT.count(call(anything=[])[:-1] + b"\x91" * levels + b"\x00")


def test_check_before_encoding_refuses_no_allowed_call() -> None:
    codec = Codec[Any](Takes().command_type)
    allowed = Takes.take(wide=[Wide(a=1, b=1, c=1, d=1)] * (MAX_VALUES // 9 - 10))
    LIMIT.check(codec.encode(allowed))
    LIMIT.check_unencoded(allowed)
    with pytest.raises(FrameTooLarge, match=r"Takes\.take"):
        LIMIT.check_unencoded(Takes.take(anything={"a": [[0] * MAX_VALUES]}))


def test_missing_fields_count() -> None:
    assert added(wide=[{}] * 5) == added(wide=[{"a": 1, "b": 2, "c": 3, "d": 4}] * 5)


def test_late_tag_counts_as_the_widest_member() -> None:
    assert added(either=[{"x": 0, "type": "Narrow"}]) > added(either=[{"type": "Narrow"}])
    late = encode({"wide": [{}] * 5, "@": "take"})
    assert LIMIT.count(late) == LIMIT.count(call(wide=[{}] * 5))


def test_renamed_field_counts_under_both_names() -> None:
    assert added(renamed={"new": [{}] * 5}) == added(renamed={"old": [{}] * 5})


def test_long_parsed_text_counts_by_its_length() -> None:
    assert is_refused(call(paths=["a/" * (1 << 20)]))


def test_searched_text_counts_by_the_square_of_its_length() -> None:
    assert not is_refused(call(matched="a" * (1 << 20), searched="a" * 4000))
    assert is_refused(call(searched="a" * 6000))


def test_deep_values_count_more() -> None:
    assert is_refused(call(anything=nested([0] * (MAX_VALUES // 2), 100)))


def test_deep_bytes_count_more() -> None:
    assert is_refused(call(anything=nested(bytes(4_000_000), 120)))


def test_equal_hashes_count() -> None:
    def arguments(step: int) -> list[dict[str, Any]]:
        numbers = range(0, 20 * step, step)
        ids = [UUID(int=each) for each in numbers]
        return [
            {"ids": ids},
            {"owners": [{"id": each} for each in ids]},
            {"ordered": [*zip(ids, range(20), strict=True)]},
            {"prices": dict.fromkeys(map(str, numbers), 0)},
        ]

    for equal, distinct in zip(arguments(MODULUS), arguments(MODULUS + 1), strict=True):
        assert added(**equal) >= added(**distinct) + 20 * 19 // 2


def test_calls_of_a_pack_count_together() -> None:
    half = call(numbers=[0] * (MAX_VALUES // 2))
    assert not is_refused(encode_pack(Pack([half, *[call(text="a" * 1000)] * 511])))
    assert is_refused(encode_pack(Pack([half, half])))
