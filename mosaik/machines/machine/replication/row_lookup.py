"""Find the stored rows of a key that an operator has typed, without a scan.

Theory of operation
-------------------
The operator types a key as `mosaik state show` prints it. That text does not say its type: 2026-03-01 may be
a string or a date. Only a few types can be the key of a stored row, so the member looks up every key that
could be printed as that text. It may thus find too much, but never too little. The operator then selects
among those rows just as it does in a backup, and so both ways give the same answer, also "no such row".

The declared key type is not used. Its validators could change or refuse the key, and the rows may still have
the type of an earlier version.
"""

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from enum import Enum, Flag
from functools import reduce
from itertools import product
from math import prod
from typing import Any, Final
from uuid import UUID

from mosaik.encoding.records import stored_member_name
from mosaik.errors import Rejected
from mosaik.machines.machine.rows.collection import Collection
from mosaik.machines.machine.views.mappings import key_identity
from mosaik.state_machine.values.key_order import KeyOrder
from mosaik.state_machine.values.keys import table_sort_key_of

#: The most keys that one text may stand for, and the most characters of a text. They bound the time for
#: which a lookup holds the event loop.
_MAX_KEYS: Final = 256
_MAX_TEXT: Final = 1024
#: Each reads the printed form of one type, or raises an error.
_PARSERS: Final[tuple[Callable[[str], Any], ...]] = (
    lambda text: bytes.fromhex(text[2:]) if text.startswith("0x") else text,
    lambda text: int(text, 16) if "0x" in text else text,
    lambda text: float(text) if text.endswith("inf") else text,
    date.fromisoformat,
    lambda text: datetime.fromisoformat(text.partition("[")[0]),
    Decimal,
    UUID,
)


def keys_printed_as(text: str, enums: Sequence[type[Enum]]) -> list[Any]:
    """Return the keys that `text` may stand for. Raise `Rejected` if that is too costly to find out."""
    if len(text) > _MAX_TEXT:
        raise _needs_backup()
    keys = _keys_of(text, enums)
    with suppress(ValueError, RecursionError):
        keys += _keys_of(json.loads(text), enums)
    return keys


def sort_keys_of(rows: Collection, keys: Iterable[Any], order: KeyOrder | None = None) -> list[Any]:
    """Return the positions (sort keys) of the rows that have one of these keys, which may have an `order`."""
    found: set[Any] = set()
    for key in keys if rows.count else ():
        with suppress(TypeError):  # This container cannot hold such a key.
            if rows.is_indexed:
                found.add(rows.find(key_identity(key)))
            elif type(first := rows.end(0)) is bytes:
                found.add(table_sort_key_of(key) if order is None else order.sort_key(key))
            elif type(key) is int:  # The key of a deque's item is its position.
                # The operator counts it from the first item, and so needs that one too.
                found |= {first, first + key} if 0 <= key < rows.count else set()
    return sorted(it for it in found if it is not None and rows.get(it) is not None)


def _keys_of(printed: Any, enums: Sequence[type[Enum]]) -> list[Any]:
    if printed.__class__ is list:
        items = [_keys_of(each, enums) for each in printed]
        if prod(map(len, items)) > _MAX_KEYS:
            raise _needs_backup()
        return [*product(*items)]
    keys = [printed, *_members(printed, enums)]
    for parse in _PARSERS if printed.__class__ is str else ():
        with suppress(ValueError, ArithmeticError):
            if (key := parse(printed)) is not printed:
                keys.append(key)
    return keys


def _members(printed: Any, enums: Sequence[type[Enum]]) -> Iterator[Enum]:
    """Yield the enum members with this name. The empty combination of flags has none, and is printed as 0."""
    for cls in enums:
        if isinstance(printed, str):
            named: dict[str, Any] = {stored_member_name(it): it for it in cls.__members__.values()}
            named |= cls.__members__
            with suppress(KeyError, TypeError):
                yield reduce(lambda a, b: a | b, [named[each] for each in printed.split("|")])
        elif printed.__class__ is int and printed == 0 and issubclass(cls, Flag):
            yield cls(0)


def _needs_backup() -> Rejected:
    return Rejected("this key is too long for a member to look up")
