"""Canonical encoding: equal values give equal bytes in every process.

The order of a set depends on the hash seed, and that of a dict on insertion. This module sorts the
items of both by their encoded bytes, which works even for items that are not comparable.
"""

import copy
import struct
from collections.abc import Callable
from dataclasses import fields, is_dataclass
from functools import lru_cache, partial
from operator import add
from typing import Any, Final, get_origin

import msgspec
from msgspec import Raw, inspect

from mosaik.encoding.records import DICTS, is_attrs_class, is_model
from mosaik.encoding.type_info import type_info, walk

type _Encode = Callable[[Any], bytes]
type _Adapt = Callable[[Any], Any] | None

_decode_array: Final = msgspec.msgpack.Decoder(list[Raw]).decode
#: The size of a map's header by its first byte.
MAP_HEADERS: Final = {**dict.fromkeys(range(0x80, 0x90), 1), 0xDE: 3, 0xDF: 5}
_ARRAY_HEADERS: Final = frozenset((*range(0x90, 0xA0), 0xDC, 0xDD))
#: Scalar types, which have only one encoding.
_PLAIN: Final = frozenset((type(None), bool, int, float, str, bytes, msgspec.UnsetType))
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
    """Return True if a type contains a dataclass field with `init=False`, which msgspec may fail to encode.

    The default of such a field may exist only as an attribute of the class, and not of the instance.
    """
    classes = (part.cls for part in walk(type_info(of)) if isinstance(part, inspect.DataclassType))
    declared = (each for cls in classes for each in fields(get_origin(cls) or cls))
    return any(not each.init for each in declared)


def with_all_fields(value: Any) -> Any:
    """Return a copy of a dataclass instance on which every field is set. Return any other value unchanged.

    msgspec may not encode a field whose value is only an attribute of the class.
    """
    if not is_dataclass(value):
        return value
    result = copy.copy(value)
    for name in _fields(type(value)):
        object.__setattr__(result, name, getattr(value, name))
    return result


def encode_canonical(value: Any, encode: _Encode, adapt: _Adapt = None) -> bytes:
    """Encode a value with its sets and dicts sorted. `encode` may write them in any order.

    If `adapt` is given, it is called with each nested value that is not a plain scalar, and returns what to
    encode in its place.
    """
    return encode(_sorted_copy(value, encode, adapt))


def _sorted_copy(value: Any, encode: _Encode, adapt: _Adapt) -> Any:
    """Return `value`, or a copy of it, with each set and dict replaced by its sorted encoding."""
    if type(value) in _PLAIN:
        return value
    if adapt is not None:
        value = adapt(value)
    sort = _sorter_of(value.__class__)
    return value if sort is None else sort(value, encode, adapt)


@lru_cache(maxsize=1024)
def _sorter_of(cls: Any) -> Callable[[Any, _Encode, _Adapt], Any] | None:
    """Return the function that sorts the sets and dicts within instances of `cls`, or None for a scalar."""
    if issubclass(cls, set | frozenset):
        return _sorted_set
    if issubclass(cls, DICTS):
        return _sorted_dict
    if issubclass(cls, list | tuple):
        return _sorted_array
    if is_model(cls):  # in a part of type `Any`
        return lambda value, encode, adapt: _sorted_copy(dict(value), encode, adapt)
    if is_attrs_class(cls):
        return _sorted_attrs
    names = _fields(cls)
    return partial(_sorted_record, names) if names else None


def _sorted_set(items: Any, encode: _Encode, adapt: _Adapt) -> Raw:
    each = [encode(it if type(it) in _PLAIN else _sorted_copy(it, encode, adapt)) for it in items]
    each.sort()
    return Raw(container_header(0x90, 0xDC, len(each)) + b"".join(each))


def _sorted_dict(items: Any, encode: _Encode, adapt: _Adapt) -> Raw:
    # No encoded key is the start of another, so these sort as pairs would.
    pairs = [
        encode(key if type(key) in _PLAIN else _sorted_copy(key, encode, adapt))
        + encode(of if type(of) in _PLAIN else _sorted_copy(of, encode, adapt))
        for key, of in items.items()
    ]
    pairs.sort()
    return Raw(container_header(0x80, 0xDE, len(pairs)) + b"".join(pairs))


def _sorted_array(items: Any, encode: _Encode, adapt: _Adapt) -> Any:
    if _PLAIN.issuperset(map(type, items)):
        return items
    return [_sorted_copy(item, encode, adapt) for item in items]


def _sorted_attrs(value: Any, encode: _Encode, adapt: _Adapt) -> dict[str, Any]:
    """Return an attrs object's fields as a dict, because msgspec would drop its private fields."""
    held = {each.name: getattr(value, each.name) for each in value.__attrs_attrs__}
    return {
        name: _sorted_copy(it, encode, adapt)
        for name, it in held.items()
        if it is not msgspec.UNSET
    }


def _sorted_record(
    names: tuple[str, ...],
    value: Any,
    encode: _Encode,
    adapt: _Adapt,
) -> Any:
    result = value
    for name in names:
        before = getattr(value, name)
        if type(before) in _PLAIN or (after := _sorted_copy(before, encode, adapt)) is before:
            continue
        # Encode a copy of the instance, because only its class knows which fields are renamed or
        # omitted.
        if result is value:
            result = copy.copy(value)
        is_struct = isinstance(value, msgspec.Struct)
        (msgspec.structs.force_setattr if is_struct else object.__setattr__)(result, name, after)
    return result


def _fields(cls: Any) -> tuple[str, ...]:
    if issubclass(cls, msgspec.Struct):
        return tuple(cls.__struct_fields__)
    if is_dataclass(cls):
        return tuple(field.name for field in fields(cls))  # excludes class variables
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


def join_encoded(items: list[Any], *, is_map: bool, sort: bool = False) -> bytes:
    """Reverse `split_encoded`. With `sort`, the items must be `bytes`, and are put in canonical order."""
    count = len(items)
    if sort:
        items = sorted(map(add, items[::2], items[1::2], strict=True) if is_map else items)
    if is_map:
        return container_header(0x80, 0xDE, count // 2) + b"".join(items)
    return container_header(0x90, 0xDC, count) + b"".join(items)
