"""Strict JSON parsing and canonical JSON encoding.

Python's `json` accepts more than the JSON standard allows, and keeps only the last of two duplicate
names. Either could make two parsers disagree about the same token.
"""

from __future__ import annotations

import json
import math
import re
from typing import Any, Final, NoReturn

#: Maximum nesting of objects and lists. It is fixed because the available stack depth is not.
MAX_DEPTH: Final = 32
#: Maximum digits of an integer. Converting longer ones takes quadratic time.
_MAX_DIGITS: Final = 64

# An unterminated string matches to the end of the text. Otherwise the regex would restart at each
# quote inside it and take quadratic time.
_STRING: Final = re.compile(r'"(?:[^"\\]|\\.)*"?', re.DOTALL)
_BRACKET: Final = re.compile(r"[\[\]{}]")


def parse_strict_object(raw: bytes) -> dict[str, Any]:
    """Parse a JSON object, rejecting anything that parsers could interpret differently.

    Raises:
        ValueError: The input is not a UTF-8 JSON object, or has a duplicate name, a non-finite or
            overlong number, an unpaired surrogate or too much nesting. The message never quotes the
            input.
    """
    try:
        text = raw.decode()
    except UnicodeDecodeError:
        raise ValueError("not UTF-8") from None
    _check_depth(text)
    try:
        value = json.loads(
            text,
            object_pairs_hook=_unique,
            parse_constant=_refuse_constant,
            parse_int=_integer,
            parse_float=_finite,
        )
    except json.JSONDecodeError:  # its `doc` attribute holds the input
        raise ValueError("not JSON") from None
    if not isinstance(value, dict):
        raise ValueError("not a JSON object")
    _check_text(value)
    return value  # pyright: ignore[reportUnknownVariableType]  # what JSON makes


def canonical_json(value: Any) -> str:
    """Encode a value as canonical JSON: sorted names, no spaces, ASCII only.

    `1`, `1.0` and `true` have different encodings.

    Raises:
        ValueError: JSON cannot represent the value exactly, or it is nested too deeply.
    """
    _check_plain(value, MAX_DEPTH)
    return json.dumps(value, sort_keys=True, separators=(",", ":"), allow_nan=False)


def _check_depth(text: str) -> None:
    depth = 0
    for bracket in _BRACKET.finditer(_STRING.sub("", text)):
        depth += 1 if bracket[0] in "[{" else -1
        if depth > MAX_DEPTH:
            raise ValueError(f"nested more than {MAX_DEPTH} levels deep")


def _unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    names = dict(pairs)
    if len(names) != len(pairs):
        raise ValueError("a name occurs twice in an object")
    return names


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a JSON number")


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
    # An unpaired escape such as \ud800 is not a character and cannot be encoded as UTF-8.
    try:
        json.dumps(value, ensure_ascii=False).encode()
    except UnicodeEncodeError:
        raise ValueError("a string contains an unpaired surrogate") from None


def _check_plain(value: Any, depth: int) -> None:
    untyped: Any = value  # an alias that the isinstance checks below do not narrow
    if isinstance(value, list | tuple | dict) and depth == 0:
        raise ValueError(f"nested more than {MAX_DEPTH} levels deep")
    if isinstance(value, str):
        _check_text(value)
    elif isinstance(value, float):
        if not math.isfinite(value):
            raise ValueError(f"{value} is not a JSON number")
    elif isinstance(value, int):  # includes bool
        if abs(value) >= 10**_MAX_DIGITS:
            raise ValueError(f"a number has more than {_MAX_DIGITS} digits")
    elif isinstance(value, list | tuple):
        for each in untyped:
            _check_plain(each, depth - 1)
    elif isinstance(value, dict):
        for name, each in untyped.items():
            if not isinstance(name, str):
                raise ValueError(f"an object's names must be strings, not {type(name).__name__}")
            _check_text(name)
            _check_plain(each, depth - 1)
    elif value is not None:
        raise ValueError(f"JSON cannot represent {type(value).__name__}")
