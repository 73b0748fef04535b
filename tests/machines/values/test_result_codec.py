"""The shortcuts of `ResultCodec` for plain values and flat structs."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from mosaik.machines.key_value import Claim
from mosaik.machines.values.result_codec import ResultCodec
from mosaik.primitives.position import Index


class Pair(msgspec.Struct):
    left: Any
    right: Any


class Named(msgspec.Struct, kw_only=True):
    first: int
    second: int


class Doubled(msgspec.Struct):
    number: int

    def __post_init__(self) -> None:
        self.number *= 2


VALUES = [
    None,
    True,
    2**64 - 1,
    2**64,
    -(2**63) - 1,
    Index(3),
    Pair("a", b"b"),
    Pair(2**64, 1.5),
    Pair((1,), Index(2)),
    Pair(Pair(1, 2), None),
    Named(first=1, second=2),
]


@pytest.mark.parametrize("value", VALUES, ids=repr)
def test_result_is_the_same_with_and_without_the_shortcuts(value: Any) -> None:
    codec = ResultCodec((Pair, Named))
    encoded = codec.encode(value)
    assert codec.encode(value) == encoded  # The first encoding fills a cache.
    for _ in range(2):  # The first decoding fills a cache.
        decoded = codec.decode(encoded)
        assert (type(decoded), repr(decoded)) == (type(value), repr(value))
        assert codec.encode(decoded) == encoded


def test_flat_struct_is_decoded_without_its_post_init() -> None:
    codec = ResultCodec((Doubled,))
    assert [codec.decode(codec.encode(Doubled(1))).number for _ in range(2)] == [2, 2]


def test_struct_keeps_its_fields_when_its_class_is_encoded_again() -> None:
    member, client = ResultCodec([Claim]), ResultCodec([Claim])
    claims = [Claim(lease=1, token=2, revision=3)] * 3
    assert [client.decode(member.encode(each)) for each in claims] == claims
