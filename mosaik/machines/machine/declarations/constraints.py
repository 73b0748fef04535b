"""Enforce or refuse Pydantic constraints, such as ``Field(gt=0)``, on the arguments of commands and queries.

Pydantic checks ``Annotated[int, Field(gt=0)]`` only in a model, and msgspec ignores it. So each constraint
that msgspec has too is added as a `msgspec.Meta`, which the caller and the receiver both check. Any other
is refused. The fields of a record are left to `mosaik.state_machine.protocol.field_constraints`.
"""

from collections import abc
from collections.abc import Iterator
from datetime import datetime
from types import NoneType
from typing import Annotated, Any, Final, Literal, get_args, get_origin

import msgspec

from mosaik.encoding.annotations import class_in, is_union, unaliased, union_members
from mosaik.encoding.records import is_record
from mosaik.encoding.text_classes import text_classes_of
from mosaik.encoding.wire_type import any_of, is_json_alias, validated_class
from mosaik.errors import ConfigError
from mosaik.state_machine.protocol.field_constraints import (
    PACKAGES,
    constraints_in,
    is_field_info,
    package_of,
)

_BOUNDS: Final = ("gt", "ge", "lt", "le", "multiple_of")
_LENGTHS: Final = ("min_length", "max_length")
_ZONE_IS_REQUIRED: Final = {"AwareDatetime": True, "NaiveDatetime": False}
_REMEDY: Final = (
    "Make the argument a field of a Pydantic model, which validates it when the caller creates it. "
    "Or declare the plain type, check the value in the method, and raise Rejected"
)


def with_enforced_constraints(of: Any, where: str) -> Any:
    """Return an argument's type with a `msgspec.Meta` added for each of its Pydantic constraints.

    Raise `ConfigError` for a constraint that msgspec cannot enforce.
    """
    try:
        return _translated(of, ())
    except TypeError as error:
        raise ConfigError(f"{where}: {error}. {_REMEDY}") from None


def require_plain_default(default: Any, where: str) -> None:
    """Raise `ConfigError` if an argument's default is a Pydantic field, as in ``count: int = Field(gt=0)``.

    Outside a Pydantic model, the `Field` object itself would become the default value.
    """
    if is_field_info(default):
        raise ConfigError(
            f"{where}: Field() is no default of an argument. Write "
            "`NAME: Annotated[TYPE, Field(...)] = DEFAULT`"
        )


def _translated(part: Any, aliases: tuple[Any, ...]) -> Any:
    """Return a type with its Pydantic constraints as `msgspec.Meta`. `aliases` stops recursive aliases."""
    origin, arguments = get_origin(part), get_args(part)
    if is_json_alias(part) or origin is Literal or part in aliases:
        return part
    if (meaning := unaliased(part)) is not part:
        translated = _translated(meaning, (*aliases, part))
        return part if translated is meaning else translated
    if validated_class(part) is not None:
        if part.__name__ not in _ZONE_IS_REQUIRED:
            raise TypeError(f"nothing would check that the value is a {part.__name__}")
        return _annotated(datetime, msgspec.Meta(tz=_ZONE_IS_REQUIRED[part.__name__]))
    if origin is Annotated:
        inner = _translated(arguments[0], aliases)
        if limits := dict(it for each in constraints_in(arguments[1:]) for it in _limits_in(each)):
            inner = _limited(inner, limits)
        _require_checked_by_msgspec(inner, arguments[1:])
        return part if inner is arguments[0] else _annotated(inner, *arguments[1:])
    if origin is None or is_record(origin):
        return part
    inner = tuple(_translated(each, aliases) for each in arguments)
    if all(new is old for new, old in zip(inner, arguments, strict=True)):
        return part
    return any_of(inner) if is_union(part) else origin[inner]


def _limits_in(metadata: Any) -> Iterator[tuple[str, Any]]:
    """Yield the arguments of `msgspec.Meta` that one constraint stands for."""
    cls: type[object] = metadata.__class__
    slots: dict[str, Any] = getattr(cls, "__dataclass_fields__", {})
    names: dict[str, Any] = slots | getattr(metadata, "__dict__", {})
    limits = {name: value for name in names if (value := getattr(metadata, name)) is not None}
    if package_of(metadata) not in PACKAGES or limits.keys() - {*_BOUNDS, *_LENGTHS, "pattern"}:
        raise TypeError(f"nothing would check {metadata!r:.200}")
    yield from limits.items()


def _limited(of: Any, limits: dict[str, Any]) -> Any:
    """Return the type `of` with `msgspec.Meta(**limits)`. Raise `TypeError` if msgspec cannot check them.

    In a union, each member except None is annotated.
    """
    members: list[Any] = []
    for member in union_members(of):
        cls = class_in(member)
        if unchecked := [] if cls is NoneType else sorted(limits.keys() - _checkable(cls)):
            name = getattr(cls, "__name__", cls)
            raise TypeError(f"nothing would check {unchecked[0]} on a {name}")
        members.append(member if cls is NoneType else _annotated(member, msgspec.Meta(**limits)))
    return any_of(members)


def _checkable(cls: Any) -> tuple[str, ...]:
    """Return the limits that msgspec checks on a class."""
    if cls in (int, float):
        return _BOUNDS
    if cls is str:
        return (*_LENGTHS, "pattern")
    is_standard = getattr(cls, "__module__", "") in ("builtins", "collections", abc.__name__)
    return _LENGTHS if is_standard and issubclass(cls, abc.Collection) else ()


def _require_checked_by_msgspec(of: Any, metadata: tuple[Any, ...]) -> None:
    """Refuse a `msgspec.Meta` limit on a path, URL or secret, which msgspec would silently ignore."""
    names = (*_BOUNDS, *_LENGTHS, "pattern", "tz")
    for meta in (each for each in metadata if isinstance(each, msgspec.Meta)):
        given = [name for name in names if getattr(meta, name) is not None]
        if given and text_classes_of(cls := class_in(of)):
            raise TypeError(f"nothing would check {given[0]} on a {cls.__name__}")


def _annotated(of: Any, *metadata: Any) -> Any:
    annotated: Any = Annotated
    return annotated[of, *metadata]
