"""Values as bytes that do not depend on the process which encodes them.

A set has the order of the process's hash seed, and a dict the order in which it was filled. Here the elements
of both stand in the order of their own bytes, which there is for elements of every type, comparable or not.
"""

from __future__ import annotations

import copy
import struct
from collections.abc import Callable
from dataclasses import fields, is_dataclass
from typing import Any, Final

import msgspec
from msgspec import inspect

from mosaik.primitives.encoding.type_info import parts

__all__ = ["has_an_order", "in_order"]

#: What holds nothing that could stand in another order.
_PLAIN: Final = frozenset((type(None), bool, int, float, str, bytes))
_FREE: Final = (
    inspect.AnyType,
    inspect.CustomType,
    inspect.SetType,
    inspect.FrozenSetType,
    inspect.DictType,
    inspect.FrozenDictType,
    inspect.TypedDictType,
)


def has_an_order(of: Any) -> bool:
    """Whether there is neither a set nor a dict in any value of this type."""
    return not any(isinstance(part, _FREE) for part in parts(of))


def in_order(value: Any, encode: Callable[[Any], bytes]) -> bytes:
    """The bytes of a value, the same for equal ones in every process.

    Args:
        value: one that ``encode`` takes.
        encode: makes MessagePack of it, with its sets and dicts in any order.
    """
    return encode(_settled(value, encode))


def _settled(value: Any, encode: Callable[[Any], bytes]) -> Any:
    """The same value to ``encode``, with the bytes of its sets and dicts in place of them."""
    if type(value) in _PLAIN:
        return value
    items: Any = value
    if isinstance(value, set | frozenset):
        each = sorted(in_order(item, encode) for item in items)
        return msgspec.Raw(_head(0x90, 0xDC, len(each)) + b"".join(each))
    if isinstance(value, dict):
        pairs = sorted((in_order(key, encode), in_order(of, encode)) for key, of in items.items())
        return msgspec.Raw(_head(0x80, 0xDE, len(pairs)) + b"".join(map(b"".join, pairs)))
    if isinstance(value, list | tuple):
        if _PLAIN.issuperset(map(type, items)):
            return items
        return [_settled(item, encode) for item in items]
    names = _fields(value)
    if not names:
        return value
    # A copy, for only the class itself knows how its fields are named and which of them are left out.
    settled = copy.copy(value)
    put = msgspec.structs.force_setattr if isinstance(value, msgspec.Struct) else object.__setattr__
    for name in names:
        before = getattr(value, name)
        after = _settled(before, encode)
        if after is not before:
            put(settled, name, after)
    return settled


def _fields(value: Any) -> tuple[str, ...]:
    """The names of a struct's fields, a dataclass's, or those of a class of attrs."""
    if isinstance(value, msgspec.Struct):
        return value.__struct_fields__
    if is_dataclass(value):
        return tuple(field.name for field in fields(value))  # without variables of the class
    return tuple(each.name for each in getattr(value, "__attrs_attrs__", ()))


def _head(short: int, long: int, count: int) -> bytes:
    """What MessagePack has before the items of an array or a map."""
    if count < 16:
        return bytes((short | count,))
    return (
        struct.pack(">BH", long, count) if count < 1 << 16 else struct.pack(">BI", long + 1, count)
    )
