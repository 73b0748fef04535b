"""Strict JSON parsing and canonical JSON encoding.

Python's `json`, which PyJWT uses, accepts more than the JSON standard allows, and keeps only the last
of two duplicate names. Either could make two parsers disagree about the same token.
"""

import json
import math
from typing import Any, Final

#: Maximum nesting of objects and lists. It is fixed because the available stack depth is not.
MAX_DEPTH: Final = 32
_MAX_DIGITS: Final = 64


def parse_strict_object(raw: bytes) -> dict[str, Any]:
    """Parse a JSON object that `canonical_json` can encode, and in which no name occurs twice.

    Anything else raises a `ValueError`, whose message never quotes the input.
    """
    try:
        value: dict[str, Any] = json.loads(raw.decode(), object_pairs_hook=_unique)
    except UnicodeDecodeError, json.JSONDecodeError:  # their attributes hold the input
        raise ValueError("not JSON in UTF-8") from None
    except RecursionError:
        raise ValueError(f"nested more than {MAX_DEPTH} levels deep") from None
    if type(value) is not dict:
        raise ValueError("not a JSON object")
    _check_plain(value, MAX_DEPTH)
    return value


def canonical_json(value: Any) -> str:
    """Encode a value with sorted names, no spaces and only ASCII. `1`, `1.0` and `true` differ."""
    _check_plain(value, MAX_DEPTH)
    return json.dumps(value, sort_keys=True, separators=(",", ":"), allow_nan=False)


def _unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    names = dict(pairs)
    if len(names) != len(pairs):
        raise ValueError("a name occurs twice in an object")
    return names


def _check_text(value: str) -> None:
    # An unpaired escape such as \ud800 is not a character and cannot be encoded as UTF-8.
    try:
        value.encode()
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
