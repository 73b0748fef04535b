"""Queries about the structure of a type, based on `msgspec.inspect`."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from typing import Any, Final, get_origin

from msgspec import inspect

from mosaik.primitives.ids import Digest

__all__ = ["class_of", "has_bounded_depth", "walk_type", "find_unhashable"]

_FIELDS: Final = (
    inspect.StructType,
    inspect.DataclassType,
    inspect.NamedTupleType,
    inspect.TypedDictType,
)
#: Types that can hold any value.
_UNTYPED: Final = (inspect.AnyType, inspect.RawType, inspect.CustomType, inspect.ExtType)
#: Types whose values are unhashable, or hashable only in some cases.
_UNHASHABLE: Final = (
    inspect.AnyType,
    inspect.RawType,
    inspect.CustomType,
    inspect.ExtType,
    inspect.ByteArrayType,
    inspect.MemoryViewType,
    inspect.ListType,
    inspect.SetType,
    inspect.DictType,
    inspect.TypedDictType,
)


def walk_type(of: Any) -> Iterator[inspect.Type]:
    """Yield a type and every type within it, each once.

    Raises:
        TypeError: msgspec does not support the type.
    """
    seen: set[int] = set()
    waiting = [inspect.type_info(of)]
    while waiting:
        part = waiting.pop()
        if id(part) not in seen:  # types can be recursive
            seen.add(id(part))
            yield part
            waiting += _children(part)


def has_bounded_depth(of: Any) -> bool:
    """Return True if the type bounds the nesting depth of its values: it is not recursive and has no
    `Any`.

    Raises:
        TypeError: msgspec does not support the type.
    """
    return _is_bounded(inspect.type_info(of), ())


def _is_bounded(part: inspect.Type, ancestors: tuple[int, ...]) -> bool:
    if isinstance(part, _UNTYPED) or id(part) in ancestors:
        return False
    return all(_is_bounded(each, (*ancestors, id(part))) for each in _children(part))


def _children(part: inspect.Type) -> list[inspect.Type]:
    if isinstance(part, _FIELDS):
        return [field.type for field in part.fields]
    if isinstance(part, inspect.CollectionType):
        return [part.item_type]
    if isinstance(part, inspect.DictType | inspect.FrozenDictType):
        return [part.key_type, part.value_type]
    if isinstance(part, inspect.TupleType):
        return list(part.item_types)
    if isinstance(part, inspect.UnionType):
        return list(part.types)
    return [part.type] if isinstance(part, inspect.Metadata) else []


def find_unhashable(of: Any) -> str:
    """Return the name of a part of the type that is not hashable by value, or "" if there is none.

    Raises:
        TypeError: msgspec does not support the type.
    """
    for part in walk_type(of):
        cls: type[Any] | None = getattr(part, "cls", None)
        if isinstance(part, inspect.CustomType) and issubclass(cls or object, Digest):
            continue
        if isinstance(part, _UNHASHABLE) or not _is_hashed_by_value(part):
            return cls.__name__ if cls is not None else type(part).__name__
    return ""


def class_of(part: inspect.StructType | inspect.DataclassType | inspect.NamedTupleType) -> Any:
    """Return the class of a record type, without its type arguments."""
    return get_origin(part.cls) or part.cls


def _is_hashed_by_value(part: inspect.Type) -> bool:
    """Return True if a record type is frozen and hashed by its fields."""
    if isinstance(part, inspect.StructType):
        config = class_of(part).__struct_config__
        return bool(config.frozen and config.eq)
    if isinstance(part, inspect.DataclassType):
        cls = class_of(part)
        if dataclasses.is_dataclass(cls):
            made: Any = getattr(cls, "__dataclass_params__")  # noqa: B009 - unknown to type checkers
            return bool(made.frozen and made.eq)
        # attrs generates `__hash__` only for classes that are frozen and compared by value.
        return cls.__hash__ not in (None, object.__hash__)
    return True
