"""The JSON form in which the commands print an application's results and stream items."""

import json
from collections import UserList, deque
from collections.abc import Mapping
from typing import Any

import msgspec

from mosaik.primitives.encoding.codec import to_plain
from mosaik.primitives.ids import Digest


def format_value(value: object, *, indent: int | None = None) -> str:
    """Format a value as JSON. One that JSON cannot hold becomes a string with its ``repr``."""
    try:
        text = json.dumps(msgspec.to_builtins(value, enc_hook=_convert))
        # NaN and Infinity are not JSON, so they become strings.
        return json.dumps(json.loads(text, parse_constant=str), indent=indent)
    except (TypeError, ValueError, NotImplementedError, RecursionError):
        return json.dumps(repr(value))


def _convert(value: Any) -> Any:
    items: Any = value
    if isinstance(value, Mapping):
        return dict(items)
    if isinstance(value, deque | UserList):
        return list(items)
    return value.hex() if isinstance(value, Digest) else to_plain(value)
