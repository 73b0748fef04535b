"""Take a value apart as a `Codec` encodes it, so that `mosaik.encoding.size` can measure it beforehand.

msgspec's encoder follows the classes of the values and not the declared type, and so does this module.
"""

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from decimal import Decimal
from enum import Enum
from functools import lru_cache, partial
from itertools import chain
from operator import attrgetter
from typing import Any, Final

import msgspec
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
from mosaik.encoding.size import ATOMS, SMALL_BYTES, PartsOf
from mosaik.encoding.text_classes import has_text, to_text
from mosaik.encoding.wire_type import EXTRA_FIELDS, allows_extra

_BUFFER_SIZES: Final[dict[Any, PartsOf]] = {
    memoryview: attrgetter("nbytes"),
    msgspec.msgpack.Ext: lambda value: len(value.data),
}
#: What `estimate` adds for each part. So it gives up after some thousand parts, and in a cycle.
_PART_BYTES: Final = 16
#: Fewer records are taken apart one by one.
_MANY: Final = 4


def estimate(value: Any) -> int:
    """Return about the rough size of a value, or anything beyond `SMALL_BYTES` if it is larger.

    This is several times faster than `measure`, because it does not remember what it has visited.
    """
    size = 0
    pending: list[Any] = [(value,)]
    cls: Any
    for parts in pending:
        if (size := size + _PART_BYTES * len(parts)) > SMALL_BYTES:
            break
        for part in parts:
            if (cls := type(part)) is str or cls is bytes:  # pyright: ignore[reportUnknownVariableType]
                size += len(part)
            elif cls in ATOMS:
                continue
            elif cls is list or cls is tuple:
                pending.append(part)
            elif cls is dict:
                pending += part, part.values()
            elif (split := splitter_of(cls)) is not None:
                try:
                    inner = split(part)
                except Exception as error:  # noqa: BLE001 - as in `sent_parts`
                    reraise_interruption(error)
                    continue
                if isinstance(inner, int):
                    size += inner
                else:
                    size += len(inner)  # They may be a copy, so stop before there are many.
                    pending.append(inner)
                if size > SMALL_BYTES:
                    break
    return size


def sent_parts(value: Any) -> Sequence[Any] | int:
    """Return the fields or items that the encoding of a value has, or else the least size of the value."""
    try:
        split = splitter_of(value.__class__)
        return value is not msgspec.UNSET if split is None else split(value)
    except Exception as error:  # noqa: BLE001 - the encoder reports a fault, such as an unset field
        reraise_interruption(error)
        return 0


@lru_cache(maxsize=1024)
def splitter_of(cls: Any) -> PartsOf | None:
    """Return the function behind `sent_parts` for a class, or None if its values are short scalars."""
    if cls in CONVERTERS:
        return lambda value: len(CONVERTERS[cls].encode(value))
    if (split := _record_splitter(cls)) is not None:
        return split
    if issubclass(cls, list | tuple | set | frozenset | deque):
        return _items
    if issubclass(cls, DICTS):
        return lambda value: [*value, *value.values()]
    if issubclass(cls, str | bytes | bytearray | msgspec.Raw):
        return None if issubclass(cls, Enum) else len
    if cls is Decimal or (has_text(cls) and cls.__module__ != "ipaddress"):
        return lambda value: len(to_text(value))
    return _BUFFER_SIZES.get(cls)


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
