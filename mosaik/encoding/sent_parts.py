"""Take a value apart as a `Codec` encodes it, so that `mosaik.encoding.size` can measure it beforehand.

msgspec's encoder follows the classes of the values and not the declared type, and so does this module.
"""

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from itertools import chain
from typing import Any, Final

import msgspec
from msgspec import inspect
from msgspec.structs import astuple

from mosaik._util.interruptions import reraise_interruption
from mosaik.encoding.records import (
    DICTS,
    RecordField,
    fields_of,
    is_attrs_class,
    is_default,
    is_record,
    values_getter,
)
from mosaik.encoding.registered import CONVERTERS
from mosaik.encoding.size import ATOMS, PartsOf
from mosaik.encoding.type_info import (
    Record,
    bounded_structs,
    cached_by_type,
    class_of,
    members_of,
    parts_leading_to,
    type_info,
)
from mosaik.encoding.wire_type import EXTRA_FIELDS, allows_extra

_COLLECTIONS: Final = (inspect.CollectionType, inspect.DictType, inspect.FrozenDictType)
_TEXTS: Final = (inspect.StrType, inspect.BytesType, inspect.ByteArrayType)
#: Fewer records are taken apart one by one.
_MANY: Final = 4


@cached_by_type
def flat_classes(of: Any) -> dict[type, Callable[[Any], Sequence[Any]]]:
    """Return the classes in a union whose values have a fixed number of atoms, with readers of their fields.

    The encoding of such a value is at most a few times as large as the value, so it needs no walk.
    """
    root = type_info(of)
    growing = parts_leading_to(root, lambda part: isinstance(part, _COLLECTIONS))
    records = (it for it in members_of(root) if isinstance(it, Record) and id(it) not in growing)
    flat = bounded_structs(of) & {*map(class_of, records)}
    readers = {cls: split for cls in flat if (split := _record_splitter(cls)) is not None}
    return {**readers, **dict.fromkeys(ATOMS, _alone)}


@cached_by_type
def textless_classes(of: Any) -> frozenset[type]:
    """Return those `flat_classes` that are declared without any text or bytes, and so are always small."""
    root = type_info(of)
    with_text = parts_leading_to(root, lambda part: isinstance(part, _TEXTS))
    records = (it for it in members_of(root) if isinstance(it, Record) and id(it) not in with_text)
    return frozenset(map(class_of, records)).intersection(flat_classes(of))


def _alone(atom: Any) -> Sequence[Any]:
    return (atom,)


def sent_parts(value: Any) -> Sequence[Any] | int:
    """Return the fields or items that the encoding of a value has, or else the least size of the value."""
    try:
        return _splitter(value.__class__)(value)
    except Exception as error:  # noqa: BLE001 - the encoder reports a fault, such as an unset field
        reraise_interruption(error)
        return 0


@lru_cache(maxsize=1024)
def _splitter(cls: Any) -> PartsOf:
    if (split := _record_splitter(cls)) is not None:
        return split
    if cls not in CONVERTERS:
        if issubclass(cls, list | tuple | set | frozenset | deque):
            return _items
        if issubclass(cls, DICTS):
            return lambda value: [*value, *value.values()]
        if issubclass(cls, bytearray | memoryview | msgspec.Raw):
            return len
    return lambda value: value is not msgspec.UNSET


def _items(collection: Any) -> Sequence[Any]:
    """Return the items of a collection or, because that is faster to count, the fields of its records."""
    items = [*collection]
    if len(items) >= _MANY and len(classes := set[Any](map(type, items))) == 1:
        cls = classes.pop()
        if (split := _record_splitter(cls)) is not None:
            return [*chain.from_iterable(map(split, items))]
    return items


@lru_cache(maxsize=1024)
def _record_splitter(cls: Any) -> Callable[[Any], Sequence[Any]] | None:
    if not is_record(cls) or cls in CONVERTERS or issubclass(cls, dict):
        return None
    try:
        fields = fields_of(cls)
    except NameError, TypeError:  # No declared type has such a class.
        return None
    if is_attrs_class(cls):  # In a part of type `Any`, msgspec drops the private fields.
        fields = tuple(it for it in fields if not it.name.startswith("_"))
    is_struct = issubclass(cls, msgspec.Struct)
    omits_all = is_struct and cls.__struct_config__.omit_defaults
    names = [it.name for it in fields] + [EXTRA_FIELDS] * allows_extra(cls)
    if omitted := {it.name: _default_of(it) for it in fields if omits_all or it.since > 1}:
        return partial(_without_defaults, names, omitted)
    return astuple if is_struct else values_getter(names)


def _default_of(field: RecordField) -> Any:
    """Return the value with which a field is left out. This calls no factory that may have effects."""
    if field.since > 1 or field.factory in (list, dict, set):
        with suppress(TypeError):
            return field.fixed_default()
    return field.default


def _without_defaults(names: list[str], omitted: dict[str, Any], record: Any) -> list[Any]:
    pairs = ((name, getattr(record, name)) for name in names)
    return [it for name, it in pairs if name not in omitted or not is_default(it, omitted[name])]
