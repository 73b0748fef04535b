"""Canonical encoding: equal values give equal bytes in every process.

The order of a set depends on the hash seed, and that of a dict on insertion. This module sorts the
items of both by their encoded bytes, which works even for items that are not comparable.
"""

import copy
import struct
from collections.abc import Callable
from dataclasses import fields, is_dataclass
from typing import Any, Final, get_origin

import msgspec
from msgspec import Raw, inspect

from mosaik.encoding.records import DICTS, is_attrs_class, is_model
from mosaik.encoding.type_info import type_info, walk

_decode_array: Final = msgspec.msgpack.Decoder(list[Raw]).decode
#: The size of a map's header by its first byte.
MAP_HEADERS: Final = {**dict.fromkeys(range(0x80, 0x90), 1), 0xDE: 3, 0xDF: 5}
_ARRAY_HEADERS: Final = frozenset((*range(0x90, 0xA0), 0xDC, 0xDD))
#: Scalar types, which have only one encoding.
_PLAIN: Final = frozenset((type(None), bool, int, float, str, bytes))
_UNORDERED: Final = (
    inspect.AnyType,
    inspect.CustomType,
    inspect.SetType,
    inspect.FrozenSetType,
    inspect.DictType,
    inspect.FrozenDictType,
    inspect.TypedDictType,
)


def has_fixed_order(of: Any) -> bool:
    """Return True if no value of the type can contain a set or a dict."""
    return not any(isinstance(part, _UNORDERED) for part in walk(type_info(of)))


def may_hold_set(of: Any) -> bool:
    """Return True if a decoded value of the type can contain a set, or a class that may hide one."""
    return any(
        isinstance(part, inspect.SetType | inspect.FrozenSetType)
        or (isinstance(part, inspect.CustomType) and not issubclass(part.cls, bytes))
        for part in walk(type_info(of))
    )


def may_lack_fields(of: Any) -> bool:
    """Return True if msgspec may leave out a field that has `init=False`, because only the class has it."""
    classes = (part.cls for part in walk(type_info(of)) if isinstance(part, inspect.DataclassType))
    declared = (each for cls in classes for each in fields(get_origin(cls) or cls))
    return any(not each.init for each in declared)


def with_all_fields(value: Any) -> Any:
    """Return a copy of a dataclass instance that takes no field from its class, or any other value."""
    if not is_dataclass(value):
        return value
    result = copy.copy(value)
    for name in _fields(value):
        object.__setattr__(result, name, getattr(value, name))
    return result


def encode_canonical(
    value: Any, encode: Callable[[Any], bytes], adapt: Callable[[Any], Any] | None = None
) -> bytes:
    """Encode a value with its sets and dicts sorted. `encode` may write them in any order.

    `adapt` returns what to encode for a part that is no plain scalar.
    """
    return encode(_sorted_copy(value, encode, adapt))


def _sorted_copy(
    value: Any, encode: Callable[[Any], bytes], adapt: Callable[[Any], Any] | None
) -> Any:
    """Return a copy of `value` in which each set and dict is replaced by its sorted encoding."""
    if type(value) in _PLAIN:
        return value
    if adapt is not None:
        value = adapt(value)
    items: Any = value
    if isinstance(value, set | frozenset):
        each = sorted(encode_canonical(item, encode, adapt) for item in items)
        return Raw(container_header(0x90, 0xDC, len(each)) + b"".join(each))
    if isinstance(value, DICTS):
        pairs = sorted(
            (encode_canonical(key, encode, adapt), encode_canonical(of, encode, adapt))
            for key, of in items.items()
        )
        return Raw(container_header(0x80, 0xDE, len(pairs)) + b"".join(map(b"".join, pairs)))
    if isinstance(value, list | tuple):
        if _PLAIN.issuperset(map(type, items)):
            return items
        return [_sorted_copy(item, encode, adapt) for item in items]
    if is_model(value.__class__):  # in a part of type `Any`
        return _sorted_copy(dict(value), encode, adapt)
    if is_attrs_class(value.__class__):  # msgspec would drop its private fields
        held = {each.name: getattr(value, each.name) for each in value.__attrs_attrs__}
        return {
            name: _sorted_copy(it, encode, adapt)
            for name, it in held.items()
            if it is not msgspec.UNSET
        }
    names = _fields(value)
    if not names:
        return value
    # Encode a copy of the instance, because only its class knows which fields are renamed or
    # omitted.
    result = copy.copy(value)
    put = msgspec.structs.force_setattr if isinstance(value, msgspec.Struct) else object.__setattr__
    for name in names:
        before = getattr(value, name)
        after = _sorted_copy(before, encode, adapt)
        if after is not before:
            put(result, name, after)
    return result


def _fields(value: Any) -> tuple[str, ...]:
    if isinstance(value, msgspec.Struct):
        return value.__struct_fields__
    if is_dataclass(value):
        return tuple(field.name for field in fields(value))  # excludes class variables
    return ()


def container_header(short: int, long: int, count: int) -> bytes:
    """Return the MessagePack header of an array or map with `count` items."""
    if count < 16:
        return bytes((short | count,))
    return (
        struct.pack(">BH", long, count) if count < 1 << 16 else struct.pack(">BI", long + 1, count)
    )


def split_encoded(encoded: Any) -> tuple[bool, list[Raw] | None]:
    """Return whether an encoded value is a map, and its encoded items, or None if it is a scalar.

    The keys and values of a map alternate. A key may be a record, which no dict can hold.
    """
    view = memoryview(encoded)
    if view[0] not in MAP_HEADERS:
        return False, _decode_array(view) if view[0] in _ARRAY_HEADERS else None
    size = MAP_HEADERS[view[0]]
    count = int.from_bytes(view[1:size]) if size > 1 else view[0] & 0x0F
    return True, _decode_array(container_header(0x90, 0xDC, 2 * count) + view[size:])
