"""The kinds of values in a table's keys, such as text or a number.

Keys of different kinds are sorted by their kind. A bound of another kind than the keys would therefore select
all of them or none, so `Table.range` refuses it.
"""

from collections.abc import Iterable, Iterator
from datetime import date, datetime
from decimal import Decimal
from enum import Enum, EnumType
from functools import lru_cache
from typing import Any, Final, Literal, get_args
from uuid import UUID

from mosaik.encoding.annotations import bare_type, class_in, union_members
from mosaik.state_machine.values.keys import has_places

#: Pairs of a path, which has a position for each level of tuples, and a kind of value that is there.
KeyKinds = frozenset[tuple[tuple[int, ...], str]]

_TUPLE: Final = "a tuple"
#: The first match counts. So a member of a `StrEnum` is text, as which it is sorted.
_KINDS: Final[dict[Any, str]] = {
    str: "text",
    bytes: "bytes",
    (int, float): "a number",
    tuple: _TUPLE,
    UUID: "a UUID",
    Enum: "a member of an enum",
    Decimal: "a number",
    datetime: "a datetime",
    date: "a date",
}


@lru_cache(maxsize=256)
def _kind_of(cls: type) -> str:
    """Return "" for the class of None, which is the lowest bound of any kind."""
    return next((kind for base, kind in _KINDS.items() if issubclass(cls, base)), "")


def kinds_in(key: Any, path: tuple[int, ...] = ()) -> KeyKinds:
    """Return the kinds of a key and of its items."""
    kind = _kind_of(key.__class__)
    kinds = frozenset([(path, kind)] if kind else ())
    for position, item in enumerate(key if kind == _TUPLE else ()):
        kinds |= kinds_in(item, (*path, position))
    return kinds


def declared_kinds(of: Any, *, with_enum_values: bool) -> KeyKinds:
    """Return the kinds that keys of a type can have, or none if the type does not say."""
    return frozenset(_declared(of, (), with_enum_values) if has_places(of, in_table=True) else ())


def _declared(
    of: Any, path: tuple[int, ...], with_enum_values: bool
) -> Iterator[tuple[tuple[int, ...], str]]:
    for member in map(bare_type, union_members(bare_type(of))):
        cls, arguments = class_in(member), get_args(member)
        if cls is Literal or isinstance(member, EnumType):
            for value in arguments or class_in(member).__members__.values():
                yield from kinds_in(value, path)
                if with_enum_values and isinstance(value, Enum):
                    yield from kinds_in(value.value, path)
        elif member is not None and (kind := _kind_of(cls)):
            yield path, kind
            for position, item in enumerate(arguments):
                declared = arguments[0] if item is ... else item
                yield from _declared(declared, (*path, position), with_enum_values)


def require_kinds(name: str, bound: object, samples: Iterable[KeyKinds]) -> None:
    """Raise `TypeError` if the samples have only other kinds somewhere. It reads as few as it can."""
    wanted = kinds_in(bound)
    known: KeyKinds = frozenset()
    conflicts: list[tuple[tuple[int, ...], str]] = []
    for sample in samples:
        known |= sample
        conflicts = [each for each in wanted - known if each[0] in dict(known)]
        if not conflicts:
            break
    if conflicts:
        path, kind = min(conflicts)
        expected = " or ".join(sorted(other for at, other in known if at == path))
        remedy = "write a tuple of one item as (item,)" if expected == _TUPLE else "convert it"
        raise TypeError(
            f"{name}={bound!r:.100} has {kind} where the keys have {expected}; {remedy}"
        )
