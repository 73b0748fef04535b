"""The JSON form in which the commands print an application's results and stream items."""

import json
from collections import UserList, deque
from collections.abc import Mapping, Set
from copy import copy
from dataclasses import fields
from datetime import datetime, time
from typing import Any
from zoneinfo import ZoneInfo

import msgspec

from mosaik.encoding.clocks import show_clock
from mosaik.encoding.codec import to_plain
from mosaik.encoding.masking import Masked, declared, masked
from mosaik.encoding.records import is_attrs_class, is_model, is_object_class
from mosaik.encoding.text_classes import is_text_class
from mosaik.primitives.ids import Digest


def format_value(value: object, of: Any = Any, *, indent: int | None = None) -> str:
    """Format a value of a declared type as JSON, with its secrets masked.

    A value that JSON cannot represent is formatted as its ``repr``.
    """
    value = masked(value, declared(of))
    try:
        text = json.dumps(msgspec.to_builtins(_simplify(value), enc_hook=_convert))
        # NaN and Infinity are not JSON, so they become strings.
        return json.dumps(json.loads(text, parse_constant=str), indent=indent)
    except TypeError, ValueError, NotImplementedError, RecursionError:
        return json.dumps(repr(value))


def _simplify(value: Any) -> Any:
    """Return a copy of a value in which objects that msgspec cannot convert are dicts, lists or text.

    Objects of attrs classes become dicts too, because msgspec would drop their private fields.
    """
    cls: Any = value.__class__
    if cls is Masked or is_text_class(cls):
        return str(value)
    if isinstance(getattr(value, "tzinfo", None), ZoneInfo) and issubclass(cls, datetime | time):
        return show_clock(value)
    if issubclass(cls, Mapping) or is_model(cls):
        return {_simplify_key(key): _simplify(item) for key, item in dict(value).items()}
    if issubclass(cls, list | tuple | Set | deque | UserList):
        return list(map(_simplify, value))
    if issubclass(cls, msgspec.Struct):  # It keeps its tag and its renamed fields.
        value = copy(value)
        for name in cls.__struct_fields__:
            msgspec.structs.force_setattr(value, name, _simplify(getattr(value, name)))
    elif is_object_class(cls):
        members = cls.__attrs_attrs__ if is_attrs_class(cls) else fields(cls)
        held = {each.name: getattr(value, each.name, msgspec.UNSET) for each in members}
        return {name: _simplify(item) for name, item in held.items() if item is not msgspec.UNSET}
    return value


def _simplify_key(key: Any) -> Any:
    return str(key) if isinstance(key, Masked) or is_text_class(key.__class__) else key


def _convert(value: Any) -> Any:
    return value.hex() if isinstance(value, Digest) else to_plain(value)
