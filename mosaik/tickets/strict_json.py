"""JSON that means one thing only, and values written so that no two of them read alike.

What Python's ``json`` takes is more than JSON says, and what it does with a name that stands twice is to
forget the first. Both are how two readers of one token come to disagree about it.
"""

from __future__ import annotations

import json
import math
import re
from typing import Any, Final, NoReturn

__all__ = ["MAX_DEPTH", "canonical_json", "encode_tlv", "parse_strict_object"]

#: How deep objects and lists may be nested: a fixed number, since what the stack has room for is not.
MAX_DEPTH: Final = 32
#: Digits of the longest whole number that is read; converting longer ones takes quadratic time.
_MAX_DIGITS: Final = 64

# A string that has no end goes to the end of the text, or each of its quotes would be tried as a start.
_STRING: Final = re.compile(r'"(?:[^"\\]|\\.)*"?', re.DOTALL)
_BRACKET: Final = re.compile(r"[\[\]{}]")


def parse_strict_object(raw: bytes) -> dict[str, Any]:
    """The JSON object in these bytes, if there is no doubt about what it says.

    Raises:
        ValueError: not UTF-8, not JSON, not an object; a name stands twice in an object; a number is not
            finite or has too many digits; text with half a surrogate pair; nested too deeply. The message
            never shows the content.
    """
    try:
        text = raw.decode()
    except UnicodeDecodeError:
        raise ValueError("it is not UTF-8") from None
    _check_depth(text)
    try:
        value = json.loads(
            text,
            object_pairs_hook=_unique,
            parse_constant=_refuse_constant,
            parse_int=_integer,
            parse_float=_finite,
        )
    except json.JSONDecodeError:  # shows, and keeps, what it read
        raise ValueError("it is not JSON") from None
    if not isinstance(value, dict):
        raise ValueError("it is not a JSON object")
    _check_text(value)
    return value  # pyright: ignore[reportUnknownVariableType]  # what JSON makes


def canonical_json(value: Any) -> str:
    """The one text of a JSON value: names sorted, no spaces, ASCII only. ``1``, ``1.0`` and ``true`` differ.

    Raises:
        ValueError: it is not what JSON can hold exactly: null, booleans, whole and finite numbers, text,
            lists, and objects whose names are text; or it is nested too deeply.
    """
    _check_plain(value, MAX_DEPTH)
    return json.dumps(value, sort_keys=True, separators=(",", ":"), allow_nan=False)


def encode_tlv(value: Any) -> bytes:
    """Nested tuples of text, bytes, whole numbers, booleans and None as bytes, no two alike.

    Each value is its type, the length of what follows as four big-endian bytes, and what follows; a
    tuple's is the values in it.

    Raises:
        TypeError: it holds something else.
    """
    if value is None:
        kind, content = b"n", b""
    elif isinstance(value, bool):
        kind, content = b"?", bytes([value])
    elif isinstance(value, int):
        kind, content = b"i", str(value).encode()
    elif isinstance(value, str):
        kind, content = b"s", value.encode()
    elif isinstance(value, bytes):
        kind, content = b"b", bytes(value)
    elif isinstance(value, tuple):
        kind, content = b"t", b"".join(map(encode_tlv, value))  # pyright: ignore[reportUnknownArgumentType]  # anything
    else:
        raise TypeError(f"{type(value).__name__} has no framed form")
    return kind + len(content).to_bytes(4, "big") + content


def _check_depth(text: str) -> None:
    depth = 0
    for bracket in _BRACKET.finditer(_STRING.sub("", text)):
        depth += 1 if bracket[0] in "[{" else -1
        if depth > MAX_DEPTH:
            raise ValueError(f"it is nested more than {MAX_DEPTH} deep")


def _unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    names = dict(pairs)
    if len(names) != len(pairs):
        raise ValueError("a name stands twice in an object")
    return names


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is no number")


def _integer(digits: str) -> int:
    if len(digits.removeprefix("-")) > _MAX_DIGITS:
        raise ValueError(f"a number has more than {_MAX_DIGITS} digits")
    return int(digits)


def _finite(digits: str) -> float:
    number = float(digits)
    if not math.isfinite(number):
        raise ValueError("a number is too large")
    return number


def _check_text(value: Any) -> None:
    # An escape such as \ud800 alone stands for no character, and cannot be written as UTF-8.
    try:
        json.dumps(value, ensure_ascii=False).encode()
    except UnicodeEncodeError:
        raise ValueError("a text has half a surrogate pair") from None


def _check_plain(value: Any, depth: int) -> None:
    anything: Any = value  # as which it stays, whatever the branches below find it to be
    if isinstance(value, list | tuple | dict) and depth == 0:
        raise ValueError(f"it is nested more than {MAX_DEPTH} deep")
    if isinstance(value, str):
        _check_text(value)
    elif isinstance(value, float):
        if not math.isfinite(value):
            raise ValueError(f"{value} is no number that JSON knows")
    elif isinstance(value, int):  # and bool
        if abs(value) >= 10**_MAX_DIGITS:
            raise ValueError(f"a number has more than {_MAX_DIGITS} digits")
    elif isinstance(value, list | tuple):
        for each in anything:
            _check_plain(each, depth - 1)
    elif isinstance(value, dict):
        for name, each in anything.items():
            if not isinstance(name, str):
                raise ValueError(f"an object's name is text, not {type(name).__name__}")
            _check_text(name)
            _check_plain(each, depth - 1)
    elif value is not None:
        raise ValueError(f"JSON has no {type(value).__name__}")
