"""`Codec` returns a value of the declared type or raises `CodecError`."""

import msgspec
import pytest

from mosaik.encoding.codec import Codec
from mosaik.errors import CodecError


class Picky(msgspec.Struct):
    """A type whose validation raises an unusual exception."""

    key: str

    def __post_init__(self) -> None:
        if self.key != "known":
            raise KeyError(self.key)


def test_decode_wraps_any_validation_exception_in_codec_error() -> None:
    codec: Codec[Picky] = Codec(Picky)
    assert codec.decode(msgspec.msgpack.encode({"key": "known"})).key == "known"
    with pytest.raises(CodecError, match="unknown"):
        codec.decode(msgspec.msgpack.encode({"key": "unknown"}))


class _Loose(msgspec.Struct):
    value: int


def test_encode_raises_codec_error_for_an_unset_field() -> None:
    codec: Codec[_Loose] = Codec(_Loose)
    loose = _Loose(1)
    del loose.value
    with pytest.raises(CodecError, match="unset"):
        codec.encode(loose)
    with pytest.raises(CodecError, match="unset"):
        codec.encode_all([_Loose(1), loose])
