"""Show the values of a machine's state as JSON, and find a key from the text that a person typed."""

import json
from collections import deque
from collections.abc import Callable
from datetime import date, datetime, time
from enum import Enum
from math import isfinite
from typing import Any, Final

from mosaik.encoding.clocks import show_clock
from mosaik.machines.machine.inspection.values import EnumMember, NoValue, Record
from mosaik.primitives.call_names import NAME_FIELD

_MAX_DEPTH: Final = 100
#: Python refuses to convert much larger integers to decimal.
_MAX_BITS: Final = 2000

_encode: Final = json.JSONEncoder(ensure_ascii=False, check_circular=False).encode


def to_json(value: Any, within: tuple[int, ...] = ()) -> Any:
    """Convert a value to JSON types. A part that contains itself, or is nested too deep, becomes "..."."""
    cls = value.__class__
    if cls is str or cls is bool or value is None:
        return value
    if cls is int:
        return value if value.bit_length() < _MAX_BITS else hex(value)
    if not issubclass(cls, (Record, dict, list, tuple, deque, set, frozenset)):
        return _scalar(value)
    if id(value) in within or len(within) > _MAX_DEPTH:
        return "..."
    within = (*within, id(value))
    if cls is Record:
        fields = {name: to_json(each, within) for name, each in value.fields.items()}
        return {NAME_FIELD: value.type_name, **fields}
    if issubclass(cls, dict):
        pairs = [(key, to_json(each, within)) for key, each in value.items()]
        if len(named := {key_text(key): each for key, each in pairs}) == len(pairs):
            return named
        return [[to_json(key), each] for key, each in pairs]  # It has keys such as 1 and "1".
    items = [to_json(each, within) for each in value]
    return sorted(items, key=_encode) if issubclass(cls, (set, frozenset)) else items


def _scalar(value: object) -> Any:
    if isinstance(value, NoValue):
        return {NAME_FIELD: f"@{value.value}"}
    if isinstance(value, EnumMember | Enum):
        return value.name or value.value
    if isinstance(value, int | float) and isfinite(value):
        return value
    if isinstance(value, bytes | bytearray):
        return f"0x{value.hex()}"
    if isinstance(value, datetime | time):
        return show_clock(value)
    return value.isoformat() if isinstance(value, date) else str(value)


def value_text(value: Any) -> str:
    """Return a value as one line of JSON, and a `NoValue` as a word in parentheses."""
    return f"({value.value})" if type(value) is NoValue else _encode(to_json(value))


def key_text(key: Any) -> str:
    """Return the text that is shown for a key: its JSON form, but without quotes if that is a string."""
    converted = to_json(key)
    return str(converted) if type(converted) in (str, int) else _encode(converted)


def key_matcher(wanted: Any) -> Callable[[Any], bool]:
    """Return a function that tests whether a key is ``wanted``, given as a value or as its `key_text`.

    If ``wanted`` is an ellipsis, every key matches.
    """
    if wanted is ...:
        return lambda _: True
    try:
        parsed = json.loads(wanted) if type(wanted) is str else to_json(wanted)
    except ValueError, RecursionError:
        parsed = wanted
    return lambda key: to_json(key) in (wanted, parsed)
