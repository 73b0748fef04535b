"""Values on the wire: what arrives is of its type, or a `CodecError`."""

from __future__ import annotations

import msgspec
import pytest

from mosaik.errors import CodecError
from mosaik.primitives.encoding.codec import Codec


class Picky(msgspec.Struct):
    """A type whose own check fails in a way of its own."""

    key: str

    def __post_init__(self) -> None:
        if self.key != "known":
            raise KeyError(self.key)


def test_a_type_may_refuse_a_value_as_it_likes() -> None:
    codec: Codec[Picky] = Codec(Picky)
    assert codec.decode(msgspec.msgpack.encode({"key": "known"})).key == "known"
    with pytest.raises(CodecError, match="unknown"):
        codec.decode(msgspec.msgpack.encode({"key": "unknown"}))


class _Loose(msgspec.Struct):
    value: int


def test_a_value_without_a_field_is_no_value() -> None:
    codec: Codec[_Loose] = Codec(_Loose)
    loose = _Loose(1)
    del loose.value
    with pytest.raises(CodecError, match="unset"):
        codec.encode(loose)
    with pytest.raises(CodecError, match="unset"):
        codec.encode_all([_Loose(1), loose])
