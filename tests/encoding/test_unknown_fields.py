"""A strict codec refuses an unknown field wherever it is, and needs no search for a valid value."""

from dataclasses import dataclass, field
from typing import Any, NamedTuple, TypedDict

import msgspec
import pytest
from msgspec.msgpack import encode

from mosaik.encoding.codec import Codec
from mosaik.encoding.unknown_fields import UnknownFields
from mosaik.errors import CodecError


@dataclass(frozen=True)
class Item:
    number: int = 0


@dataclass
class Tree:
    children: list["Tree"] = field(default_factory=list["Tree"])


class Pair(NamedTuple):
    name: str
    item: Item


class Named(TypedDict):
    item: Item


class Row(msgspec.Struct, array_like=True):
    number: int


class Left(msgspec.Struct, tag=True, rename="upper"):
    number: int


class Right(msgspec.Struct, tag=True):
    other: int


VALID = {"number": 1}
UNKNOWN = {"number": 1, "new": 2}
#: A type, a valid value that leaves out defaults or reorders fields, and one with an unknown field.
CASES: dict[str, tuple[Any, Any, Any]] = {
    "list": (list[Item], [{}, VALID], [VALID, UNKNOWN]),
    "tuple": (tuple[int, Item], [1, {}], [1, UNKNOWN]),
    "union": (list[Item | bytes | None], [None, b"a", {}], [None, b"a", UNKNOWN]),
    "dict": (dict[tuple[int, str], Item], {(1, "a"): {}}, {(1, "a"): UNKNOWN}),
    "key": (dict[Item, int], {Item(): 1}, msgspec.Raw(b"\x81" + encode(UNKNOWN) + b"\x01")),
    "recursive": (Tree, {"children": [{}]}, {"children": [{"children": [{"new": 2}]}]}),
    "named tuple": (Pair, ["a", {}], ["a", UNKNOWN]),
    "typed dict": (Named, {"item": {}}, {"item": VALID, "new": 2}),
    "array": (Row, [1], [1, 2]),
    "tags": (
        Left | Right,
        {"NUMBER": 1, "type": "Left"},
        {"type": "Left", "NUMBER": 1, "other": 2},
    ),
}


@pytest.mark.parametrize("name", CASES)
def test_strict_codec_refuses_an_unknown_field(name: str) -> None:
    of, valid, unknown = CASES[name]
    codec = Codec[Any](of, strict=True)
    with pytest.raises(CodecError, match="has no field"):
        codec.decode(encode(unknown))
    with pytest.raises(CodecError, match="has no field"):
        codec.decode_all([encode(valid), encode(unknown)])


@pytest.mark.parametrize("name", CASES)
def test_strict_codec_decodes_a_valid_value_without_a_search(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(UnknownFields, "search", None)
    of, valid, _ = CASES[name]
    codec = Codec[Any](of, strict=True)
    assert codec.decode_all([encode(valid)]) == [codec.decode(encode(valid))]


def test_strict_codec_searches_a_union_that_has_no_skeleton() -> None:
    codec = Codec[Any](Item | Row, strict=True)
    assert codec.decode_all([encode(VALID), encode([1])]) == [Item(1), Row(1)]
    with pytest.raises(CodecError, match="Item has no field 'new'"):
        codec.decode(encode(UNKNOWN))


def test_strict_codec_keeps_all_fields_in_a_union_with_any() -> None:
    assert Codec[Any](Item | Any, strict=True).decode(encode(UNKNOWN)) == UNKNOWN
