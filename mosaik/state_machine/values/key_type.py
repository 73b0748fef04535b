"""`KeyType`: converts the keys of a `Table`, and the bounds of a range, to the declared type.

Theory of operation
-------------------
`keys` sorts a value by its class, and Python does not enforce annotations. The value of an enum would be
sorted apart from its member, and a `datetime` apart from the dates, where no lookup or range would meet it.
So each key is converted first, but only if nothing is lost:

* A value becomes the member of an enum that has it. A member that is also text or a number becomes that.
* A number becomes another kind of number that equals it.

The bound of a range or a lookup is only compared with the keys. It need not be a possible key, as long as it
is sorted among them: `0.5` among integers, any text among the members of a `StrEnum`, a shorter tuple, or
None.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from copy import copy
from decimal import Decimal
from enum import Enum, Flag
from operator import is_
from reprlib import Repr
from types import NoneType
from typing import Any, Final, Literal, NamedTuple, get_args

from mosaik.encoding.annotations import bare_type, class_in, union_members
from mosaik.encoding.wire_type import validated_class
from mosaik.state_machine.values.key_order import KeyOrder
from mosaik.state_machine.values.keys import table_sort_key_of

#: In the order in which a number is converted.
_NUMBERS: Final = (int, Decimal, float, bool)
_NO_MATCH: Final[Any] = object()


class _Tuple(NamedTuple):
    """A tuple type within a table's key type.

    `items` has the type of each position. If the tuple `is_variadic`, as `tuple[int, ...]` is, `items` has
    one type for all positions.
    """

    items: tuple[KeyType, ...]
    is_variadic: bool

    def item_types(self, length: int, *, may_be_short: bool) -> tuple[KeyType, ...] | None:
        """Return the type at each position of a tuple, or None if it cannot have this length."""
        if self.is_variadic:
            return self.items * length
        fits = length <= len(self.items) if may_be_short else length == len(self.items)
        return self.items[:length] if fits else None

    def __str__(self) -> str:
        return f"tuple[{', '.join(map(str, self.items))}{', ...' * self.is_variadic}]"


class KeyType:
    """Converts keys and range bounds to a `Table`'s declared key type, which may be a union.

    Args:
        takes_values: Whether to convert a plain value to the enum member that has this value, even
            if the two do not compare equal.
        order: The order of the keys, if the table is an index that is not sorted as other tables are.

    Attributes:
        exact: The classes whose instances need no conversion.
    """

    __slots__ = (
        "_enums",
        "_exact_items",
        "_is_strict",
        "_takes_values",
        "_tuples",
        "exact",
        "order",
    )

    def __init__(
        self, types: Iterable[Any], *, takes_values: bool = True, order: KeyOrder | None = None
    ) -> None:
        self.order: Final = order
        classes: set[Any] = set()
        self._tuples: list[_Tuple] = []
        for member in (bare_type(it) for each in types for it in union_members(bare_type(each))):
            cls, arguments = class_in(member), get_args(member)
            if cls is Literal:
                classes.update(each.__class__ for each in arguments)
            elif cls is tuple:
                items = [
                    KeyType([it], takes_values=takes_values) for it in arguments if it is not ...
                ]
                self._tuples.append(_Tuple(tuple(items), ... in arguments))
            else:
                classes.add(NoneType if cls is None else validated_class(cls) or cls)
        self.exact: Final = frozenset(classes)
        #: The classes of the items of the commonest tuples, which need no conversion either.
        self._exact_items = {
            tuple(cls for it in each.items for cls in it.exact)
            for each in self._tuples
            if not each.is_variadic and all(len(it.exact) == 1 for it in each.items)
        }
        self._enums = [cls for cls in classes if issubclass(cls, Enum)]
        self._takes_values = takes_values
        self._is_strict = True

    def __str__(self) -> str:
        names = {"None" if cls is NoneType else cls.__name__ for cls in self.exact}
        return " | ".join(sorted({*names, *map(str, self._tuples)}))

    def lenient(self) -> KeyType:
        """Return a copy for migrations, which lets an unconvertible key pass instead of raising."""
        lenient = copy(self)
        lenient._is_strict = False
        return lenient

    def is_ambiguous(self) -> bool:
        """Return True if an enum member's plain value is also a valid key, distinct from the member."""
        members = (each for cls in self._enums for each in cls.__members__.values())
        is_direct = any(self._convert(it.value, is_bound=False) != it for it in members)
        return is_direct or any(it.is_ambiguous() for each in self._tuples for it in each.items)

    def has_class(self, cls: type) -> bool:
        """Return True if a key, or an item in its tuples, may be of this class."""
        items = (it for each in self._tuples for it in each.items)
        return cls in self.exact or any(it.has_class(cls) for it in items)

    def key(self, key: Any) -> Any:
        """Convert a key to the declared type before it is stored, or raise `TypeError`."""
        if key.__class__ is tuple and (*map(type, key),) in self._exact_items:
            return key
        return self._require(key, self._convert(key, is_bound=False), "the key ")

    def bound(self, bound: Any, name: str = "the key ") -> Any:
        """Convert a range bound or a lookup key to the declared type. An error starts with `name`."""
        if bound.__class__ is tuple and (*map(type, bound),) in self._exact_items:
            return bound
        return self._require(bound, self._convert(bound, is_bound=True), name)

    def has_sort_key(self, key: Any, sort_key: bytes) -> bool:
        """Return True if a stored key fits this type, and converting it would not move it in the table.

        `sort_key` is the encoded form under which the key is stored.
        """
        if not self._is_strict:
            return True
        converted = self._convert(key, is_bound=True)
        sort_key_of = table_sort_key_of if self.order is None else self.order.sort_key
        return converted is not _NO_MATCH and sort_key_of(converted) == sort_key

    def _require(self, given: Any, converted: Any, name: str) -> Any:
        if converted is not _NO_MATCH:
            return converted
        if not self._is_strict:
            return given
        # The whole `repr` of a tuple that repeats a long text could take gigabytes.
        shown = Repr(maxlevel=3, maxstring=100, maxlong=100, maxother=100).repr(given)
        raise TypeError(f"{name}{shown:.100} does not fit the type {self}; {self._remedy(given)}")

    def _remedy(self, given: Any) -> str:
        if not self._tuples:
            return "convert it"
        if not issubclass(given.__class__, tuple):
            return "write a tuple of one item as (item,)"
        for of, item in zip(self._tuples[0].items, given, strict=False):
            if of._convert(item, is_bound=True) is not _NO_MATCH:
                continue
            if of._tuples:
                return of._remedy(item)
            found = item.__class__.__name__
            return f"it has {found} in place of {of}, so convert that item or check their order"
        return "convert it"

    def _convert(self, key: Any, *, is_bound: bool) -> Any:
        if key.__class__ in self.exact or (is_bound and key is None):
            return key
        if isinstance(key, tuple) and not isinstance(key, Enum):
            if (converted := self._convert_tuple(key, is_bound=is_bound)) is not _NO_MATCH:
                return converted
        elif is_bound and type(key) is list:  # JSON has no tuples.
            return self._convert_tuple(key, is_bound=True)
        return next(self._equivalents(key, is_bound=is_bound), _NO_MATCH)

    def _convert_tuple(self, key: Any, *, is_bound: bool) -> Any:
        """Convert a tuple to one of the tuple types, preferring a type that needs no conversion."""
        found = _NO_MATCH
        for each in self._tuples:
            if (types := each.item_types(len(key), may_be_short=is_bound)) is None:
                continue
            parts = [
                it if it.__class__ in of.exact else of._convert(it, is_bound=is_bound)
                for of, it in zip(types, key, strict=True)
            ]
            if all(map(is_, parts, key, strict=False)):
                return tuple(key)
            if found is _NO_MATCH and _NO_MATCH not in parts:
                found = tuple(parts)
        return found

    def _equivalents(self, key: Any, *, is_bound: bool) -> Iterator[Any]:
        """Yield the values of the declared key classes that stand for the same key, the best one first."""
        classes = self.exact
        if isinstance(key, str) and str in classes:
            yield str.__str__(key)
        if isinstance(key, bytes) and any(issubclass(it, bytes) for it in classes - {*self._enums}):
            yield key.value if isinstance(key, Enum) else key
        if isinstance(key, _NUMBERS):
            yield from _equal_numbers(key, [cls for cls in _NUMBERS if cls in classes])
        for cls in self._enums:
            yield from (it for it in _members_with(cls, key) if self._takes_values or it == key)
        if is_bound and self._is_sorted_among_keys(key):
            yield key

    def _is_sorted_among_keys(self, bound: Any) -> bool:
        if isinstance(bound, _NUMBERS):
            # The float 0.1 is greater than Decimal("0.1"), so a range from there would skip that key.
            other = float if isinstance(bound, Decimal) else Decimal
            is_ambiguous = other in self.exact and not isinstance(bound, int)
            return not is_ambiguous and any(issubclass(it, _NUMBERS) for it in self.exact)
        bases = [base for base in (str, bytes) if isinstance(bound, base)]
        return any(issubclass(cls, base) for cls in self.exact for base in bases)

    def open_tuples(self, prefix: Any) -> int:
        """Return how many nested tuples at the end of a range's `prefix` are shorter than declared.

        A key that matches the prefix may have further items in each of those tuples. Raise
        `TypeError` for a short tuple that is not at the end of the prefix.
        """
        if prefix.__class__ is not tuple or not prefix:
            return 0
        counts: list[int] = []
        for each in self._tuples:
            if types := each.item_types(len(prefix), may_be_short=True):
                *closed, last = map(KeyType.short_tuples, types, prefix, strict=False)
                counts += [] if any(closed) else [last]
        if not counts and self._is_strict:
            raise TypeError(
                f"prefix={prefix!r:.100} goes on after a tuple that is shorter than in {self}; end it there"
            )
        return min(counts, default=0)

    def short_tuples(self, part: Any) -> int:
        """Return what `open_tuples` does, but count `part` itself too, unless it is a whole key."""
        if part.__class__ is not tuple or not self._tuples:
            return 0
        inner = self.open_tuples(part)
        is_whole = any(
            each.item_types(len(part), may_be_short=False) is not None for each in self._tuples
        )
        return inner + 1 if inner or not is_whole else 0


def _equal_numbers(number: Any, classes: list[Any]) -> Iterator[Any]:
    sort_key = table_sort_key_of(
        number
    )  # It refuses NaN, and a `Decimal` that is too large to convert.
    for cls in classes:
        # A float counts as the digits that it is written with, and those must be exact.
        given = float.__repr__(number) if cls is Decimal and isinstance(number, float) else number
        with suppress(ArithmeticError):  # An infinity is no integer.
            if table_sort_key_of(converted := cls(given)) == sort_key:
                yield converted


def _members_with(cls: Any, value: Any) -> Iterator[Any]:
    """Yield the enum member that has a value, without calling the enum's `_missing_`."""
    if isinstance(value, Enum):
        return
    yield from (each for each in cls.__members__.values() if each.value == value)
    if issubclass(cls, Flag) and type(value) is int:
        with suppress(ValueError):
            if type(combined := cls(value)) is cls and combined.value == value:
                yield combined
