"""Cuts the times in a cell to microseconds, as `datetime.fromisoformat` does.

msgspec would round them, which can move a time into the next year. The declared type tells a time from a text
that looks like one.
"""

import re
from collections.abc import Iterable, Iterator
from datetime import datetime, time
from itertools import chain, repeat
from typing import Any, Final, get_args

import msgspec

from mosaik.encoding.annotations import bare_type, bound_fields, class_in, union_members
from mosaik.encoding.records import is_record
from mosaik.encoding.wire_type import validated_class

#: Finds a fraction with 7 to 9 digits that is not a whole number of microseconds.
FINE_FRACTION: Final = re.compile(rb"(:\d\d\.\d{6})(?=0*[1-9])\d{1,3}(?!\d)")


def is_clock(of: Any) -> bool:
    """Return True if a type is, or is a union with, a `datetime` or a `time`."""
    classes = map(class_in, union_members(of))
    return any((validated_class(cls) or cls) in (datetime, time) for cls in classes)


def cut_fractions(encoded: bytes, of: Any) -> tuple[bytes, int]:
    """Return JSON of the type ``of`` with its times cut, and the number of those that have changed."""
    if not FINE_FRACTION.search(encoded):
        return encoded, 0
    start = encoded.lstrip()[:1]
    if start == b'"':
        return FINE_FRACTION.subn(rb"\1", encoded) if is_clock(of) else (encoded, 0)
    is_object = start == b"{"
    parts: Any = msgspec.json.decode(
        encoded, type=dict[str, msgspec.Raw] if is_object else list[msgspec.Raw]
    )
    total = 0
    for member in union_members(of):
        keys = [*(parts if is_object else range(len(parts)))]
        for key, part_type in zip(keys, _types_at(keys, member), strict=False):
            part, count = cut_fractions(bytes(parts[key]), part_type)
            parts[key] = msgspec.Raw(part)
            total += count
    return msgspec.json.encode(parts), total


def _types_at(keys: Iterable[str | int], of: Any) -> Iterator[Any]:
    """Return the declared type for each name or position in a record or a container."""
    cls = class_in(of)
    if is_record(cls):
        fields = [*bound_fields(of)]
        types = {key: it.annotation for at, it in enumerate(fields) for key in (at, it.name)}
        return (types.get(key, Any) for key in keys)
    arguments = [each for each in get_args(bare_type(of)) if each is not ...] or [Any]
    return chain(arguments if cls is tuple else (), repeat(arguments[-1]))
