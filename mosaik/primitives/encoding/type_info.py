"""What types are made of, as msgspec sees them."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from typing import Any, Final, get_origin

from msgspec import inspect

from mosaik.primitives.ids import Digest

__all__ = ["class_of", "has_an_end", "parts", "unhashable"]

_FIELDS: Final = (
    inspect.StructType,
    inspect.DataclassType,
    inspect.NamedTupleType,
    inspect.TypedDictType,
)
#: What may hold whatever it is given.
_ANYTHING: Final = (inspect.AnyType, inspect.RawType, inspect.CustomType, inspect.ExtType)
#: Values that are never hashable, or of which only the value tells.
_NEVER: Final = (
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


def parts(of: Any) -> Iterator[inspect.Type]:
    """A type and all that its values may hold, each once.

    Raises:
        TypeError: msgspec knows no such type.
    """
    seen: set[int] = set()
    waiting = [inspect.type_info(of)]
    while waiting:
        part = waiting.pop()
        if id(part) not in seen:  # a type may hold itself
            seen.add(id(part))
            yield part
            waiting += _within(part)


def has_an_end(of: Any) -> bool:
    """Whether the type limits how deeply its values stand in one another: no part of it may hold itself, or
    anything.

    Raises:
        TypeError: msgspec knows no such type.
    """
    return _ends(inspect.type_info(of), ())


def _ends(part: inspect.Type, around: tuple[int, ...]) -> bool:
    if isinstance(part, _ANYTHING) or id(part) in around:
        return False
    return all(_ends(each, (*around, id(part))) for each in _within(part))


def _within(part: inspect.Type) -> list[inspect.Type]:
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


def unhashable(of: Any) -> str:
    """Which part of a type has values that are not hashable, or not by what is in them; empty for none.

    Raises:
        TypeError: msgspec knows no such type.
    """
    for part in parts(of):
        made_of: type[Any] | None = getattr(part, "cls", None)
        if isinstance(part, inspect.CustomType) and issubclass(made_of or object, Digest):
            continue
        if isinstance(part, _NEVER) or not _by_value(part):
            return made_of.__name__ if made_of is not None else type(part).__name__
    return ""


def class_of(part: inspect.StructType | inspect.DataclassType | inspect.NamedTupleType) -> Any:
    """The class of a type with fields, without the type arguments that a generic one has."""
    return get_origin(part.cls) or part.cls


def _by_value(part: inspect.Type) -> bool:
    """Whether a class of fields is hashed by its fields, which nobody can change."""
    if isinstance(part, inspect.StructType):
        config = class_of(part).__struct_config__
        return bool(config.frozen and config.eq)
    if isinstance(part, inspect.DataclassType):
        made_of = class_of(part)
        if dataclasses.is_dataclass(made_of):
            made: Any = getattr(made_of, "__dataclass_params__")  # noqa: B009 - unknown to type checkers
            return bool(made.frozen and made.eq)
        # A class of attrs, which gives a hash to what is compared and frozen.
        return made_of.__hash__ not in (None, object.__hash__)
    return True
