"""The shortcuts of `ResultCodec` for plain values, flat structs and typed results."""

from typing import Any

import msgspec
import pytest

from mosaik.machines import KeyValue
from mosaik.machines.key_value import Claim, Item, Outcome, Page, Range
from mosaik.primitives.position import Index
from mosaik.state_machine.protocol.internals import result_codec_of
from mosaik.state_machine.values.result_codec import ResultCodec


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


class Annotating(KeyValue):
    """A store whose results do not have their declared types."""

    def query(self, query: Any) -> Any:
        items: Any = ["a note"]
        return Page(items, 1)


ITEM = Item("é\U0010ff80", b"\xc1", 2**62, -(2**63), 2, 1)
PAGE = Page((ITEM, ITEM), 3, True, 9, Range("b", "\0", revision=3, sort_by="value", skip=0))


@pytest.mark.parametrize("result", [ITEM, PAGE, Outcome(False, 3, (PAGE, Outcome(True, 3, ())))])
def test_typed_result_and_its_tokens_decode_alike(result: Any) -> None:
    codecs = result_codec_of(KeyValue()), result_codec_of(Annotating())
    forms = {codec.encode(result) for codec in codecs}
    assert len(forms) == 2
    assert {repr(codec.decode(form)) for codec in codecs for form in forms} == {repr(result)}


def test_result_of_subclass_keeps_parts_of_undeclared_types() -> None:
    machine = Annotating()
    codec, result = result_codec_of(machine), machine.query(None)
    assert codec.decode(codec.encode(result)) == result


def test_outcome_is_decoded_from_each_stored_form() -> None:
    tokens = (
        b"\xdc\x00\x11\x92\x03\xc4D\x96\xa7Outcome\xa0\x93\xa9succeeded\xa8revision\xa7results"
        b"\x93\xa9succeeded\xa8revision\xa7results\xc3\xc2\xc3\x02\x92\x01\xc4\r\x96\xa5tuple\xa1."
        b"\x90\x90\xc2\xc2\x92\x05\xc4I\x96\xa4Page\xa0\x95\xa5items\xa8revision\xa4more\xa5count"
        b"\xa4rest\x95\xa5items\xa8revision\xa4more\xa5count\xa4rest\xc2\xc2\x92\x01\x01\x92\x06"
        b"\xc4m\x96\xa4Item\xa0\x96\xa3key\xa5value\xa8revision\xa5lease\xafcreate_revision"
        b"\xa7version\x96\xa3key\xa5value\xa8revision\xa5lease\xafcreate_revision\xa7version"
        b"\xc2\xc2\xa1k\xc4\x01v\x02\x00\x02\x01\x02\xc2\x01\xc0"
    )
    typed = (
        b"\xc1\x94\xa7Outcome\xc3\x02\x91\x96\xa4Page\x91\x97\xa4Item"
        b"\xa1k\xc4\x01v\x02\x00\x02\x01\x02\xc2\x01\xc0"
    )
    codec = result_codec_of(KeyValue())
    outcome = Outcome(True, 2, (Page((Item("k", b"v", 2, 0, 2, 1),), 2, count=1),))
    assert codec.decode(tokens) == codec.decode(typed) == outcome
    assert codec.encode(outcome) == typed
