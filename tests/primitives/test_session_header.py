"""The effects, the stamp and the session header that precede a command."""

import pytest

from mosaik.errors import CodecError
from mosaik.primitives.session_header import (
    SessionHeader,
    SessionOp,
    split_effects,
    stamp,
    unwrap,
    with_effects,
    wrap,
)


@pytest.mark.parametrize("effects", [b"", b"effects"])
@pytest.mark.parametrize("caller", ["", "zoë"])
def test_unwrap_finds_the_command_behind_effects_and_a_stamp(effects: bytes, caller: str) -> None:
    header = SessionHeader(SessionOp.COMMAND, 7, caller=caller)
    for expected, submitted in ((header, wrap(header, b"\x05")), (None, stamp(caller) + b"\x05")):
        payload = with_effects(effects, submitted)
        assert split_effects(payload) == (effects, submitted)
        assert unwrap(payload) == (expected, b"\x05")


@pytest.mark.parametrize(
    ("part", "whole"), [("effects", with_effects(b"abc", b"")), ("stamp", stamp("ann"))]
)
def test_unwrap_refuses_a_payload_that_ends_inside_a_part(part: str, whole: bytes) -> None:
    for size in range(2, len(whole)):
        with pytest.raises(CodecError, match=part):
            unwrap(whole[:size])


@pytest.mark.parametrize("malformed", [b"\xc1\x06\x00", b"\xc1\x06\x01\xff"])
def test_unwrap_refuses_a_stamp_without_a_valid_name(malformed: bytes) -> None:
    with pytest.raises(CodecError, match="stamp"):
        unwrap(malformed + b"\x05")


@pytest.mark.parametrize("numbers", [(1, 0, 0, 0), (0, 1, 0, 0), (0, 0, 1, 0), (0, 0, 0, 1)])
def test_unwrap_refuses_a_change_of_access_in_a_session(numbers: tuple[int, int, int, int]) -> None:
    with pytest.raises(CodecError, match="access record"):
        unwrap(wrap(SessionHeader(SessionOp.ACCESS, *numbers)))
