"""The views that let commands use rows as a `dict`, one of its three subclasses, or a `Table`; see `view`.

The sort keys of a dict are serial numbers, which keep the order of insertion. Those of a table are its keys.
"""

# The stubs of `operator` leave some of its functions untyped.
# pyright: reportUnknownArgumentType=false, reportUnknownMemberType=false

import operator
from collections import Counter, OrderedDict, defaultdict
from collections.abc import ItemsView, Iterator, KeysView, Mapping, MutableMapping, ValuesView
from enum import Flag
from itertools import islice
from typing import Any, ClassVar, Final, cast

from mosaik.encoding.flags import other_value
from mosaik.errors import ConfigError
from mosaik.machines.machine.cells import is_own_cell
from mosaik.machines.machine.rows.collection import Cell, join_key
from mosaik.machines.machine.views.elements import ITEMS, KEYS, VALUES
from mosaik.machines.machine.views.view import (
    ContainerView,
    calling_frame,
    on_copy,
    real,
    reflected,
)
from mosaik.state_machine.values.key_order import KeyOrder
from mosaik.state_machine.values.key_type import KeyType
from mosaik.state_machine.values.keys import (
    MEMBER,
    other_sort_key,
    require_same_key,
    sort_key_of,
    table_sort_key_of,
)
from mosaik.state_machine.values.table import Table

_MISSING: Final[Any] = object()


class _Column:
    """The base class of the objects that a mapping view's `keys()`, `values()` and `items()` return."""

    _mapping: Any
    _what: ClassVar[int]

    def __iter__(self) -> Iterator[Any]:
        return cast("Iterator[Any]", self._mapping._iterate(self._what, False))

    def __reversed__(self) -> Iterator[Any]:
        return cast("Iterator[Any]", self._mapping._iterate(self._what, True))

    def __repr__(self) -> str:
        copy = self._mapping.copy()
        return repr((copy.keys, copy.values, copy.items)[self._what]())


class _Keys(_Column, KeysView[Any]):
    _what = KEYS


class _Values(_Column, ValuesView[Any]):
    _what = VALUES


class _Items(_Column, ItemsView[Any, Any]):
    _what = ITEMS

    def __contains__(self, item: Any) -> bool:
        if not issubclass(item.__class__, tuple) or len(item) != 2:
            return False
        value = self._mapping.get(item[0], _MISSING)  # A subscript would fill a `defaultdict`.
        return bool(value is item[1] or value == item[1])


class _MappingView(ContainerView, MutableMapping[Any, Any]):
    __slots__ = ()
    _on_resize: ClassVar[str] = ""

    def _iterate(self, what: int, reverse: bool) -> Iterator[Any]:
        return self._elements.iterate(what, reverse, self._on_resize)

    def __missing__(self, key: Any) -> Any:
        raise KeyError(key)

    def __contains__(self, key: object) -> bool:
        return self._find(key) is not None

    def __getitem__(self, key: Any) -> Any:
        sort_key = self._find(key)
        return self.__missing__(key) if sort_key is None else self._elements.get(sort_key)

    def get(self, key: Any, default: Any = None) -> Any:
        sort_key = self._find(key)
        return default if sort_key is None else self._elements.get(sort_key)

    def __setitem__(self, key: Any, value: Any) -> None:
        if (sort_key := self._find(key)) is None:
            self._add(key, value)
        else:
            self._elements.put(sort_key, self._elements.row(sort_key)[0], value)

    def setdefault(self, key: Any, default: Any = None) -> Any:
        if (sort_key := self._find(key)) is not None:
            return self._elements.get(sort_key)
        self._add(key, default)
        return default

    def __delitem__(self, key: Any) -> None:
        if (sort_key := self._find(key)) is None:
            raise KeyError(key)
        self._elements.delete(sort_key)

    def pop(self, key: Any, default: Any = _MISSING) -> Any:
        if (sort_key := self._find(key)) is None:
            if default is _MISSING:
                raise KeyError(key)
            return default
        value = self._elements.get(sort_key)
        self._elements.delete(sort_key)
        return value

    def popitem(self) -> tuple[Any, Any]:
        return self._pop_end(-1)

    def _pop_end(self, side: int) -> tuple[Any, Any]:
        if not self:
            self.copy().popitem()  # raises the real error
        elements = self._elements
        sort_key = elements.rows.end(side)
        item = elements.key(elements.row(sort_key)[0]), elements.get(sort_key)
        elements.delete(sort_key)
        return item

    def __iter__(self) -> Iterator[Any]:
        return self._iterate(KEYS, False)

    def __reversed__(self) -> Iterator[Any]:
        return self._iterate(KEYS, True)

    def keys(self) -> KeysView[Any]:
        return _Keys(self)

    def values(self) -> ValuesView[Any]:
        return _Values(self)

    def items(self) -> ItemsView[Any, Any]:
        return _Items(self)

    def copy(self) -> Any:
        copy = self._elements.empty.copy()
        copy.update(dict(self.items()))
        return copy


class TableView(_MappingView, Table[Any, Any]):
    """A view that lets a command or query use an attribute's stored rows as a `Table`."""

    __slots__ = ("_elements",)
    stands_for = Table
    _sort_key_of = staticmethod(table_sort_key_of)
    __init__: Any = object.__init__  # not that of `Table`

    @property
    def _key_type(self) -> KeyType | None:  # type: ignore[override]  # pyright: ignore[reportIncompatibleVariableOverride]
        return self._elements.key_type

    @property
    def _order(self) -> KeyOrder | None:  # type: ignore[override]  # pyright: ignore[reportIncompatibleVariableOverride]
        return None if (key_type := self._elements.key_type) is None else key_type.order

    def _find(self, key: Any) -> Any:
        """Return the position (sort key) at which `key` is stored, or None.

        The key is tried as it is before it is converted to the declared key type. So code can remove a key
        that was stored with an earlier type.
        """
        key_type = self._elements.key_type
        if key_type is not None and key_type.order is not None:  # An index has only converted keys.
            self._elements.access.check()
            position = key_type.order.sort_key(key_type.bound(key))
            return None if self._elements.rows.get(position) is None else position
        sort_key = ContainerView._find(self, key)
        if sort_key is not None or key_type is None or key.__class__ in key_type.exact:
            return sort_key
        converted = key_type.bound(key)
        return None if converted is key else ContainerView._find(self, converted)

    def _add(self, key: Any, value: Any) -> None:
        key_type = self._elements.key_type
        if key_type is not None and key.__class__ not in key_type.exact:
            key = key_type.key(key)
        ContainerView._add(self, key, value)

    def copy(self) -> Any:
        return Table[Any, Any].copy(self)

    def _first_sort_key(self, low: bytes, high: bytes) -> bytes | None:
        sort_key: bytes | None = self._elements.rows.first_sort_key(low, high)
        return sort_key

    def _sort_keys(self, low: bytes, high: bytes, reverse: bool) -> Iterator[bytes]:
        elements = self._elements
        for sort_keys, _, _ in elements.rows.scan(low, high, reverse=reverse) if low < high else ():
            elements.access.check()
            yield from sort_keys

    def _count_between(self, low: bytes, high: bytes) -> int:
        elements = self._elements
        elements.access.check()
        return elements.rows.count_between(low, high, elements.access.check)

    def _sort_key_at(self, low: bytes, high: bytes, offset: int, reverse: bool) -> bytes | None:
        rows, check = self._elements.rows, self._elements.access.check
        check()
        sort_key: bytes | None = rows.sort_key_at(low, high, offset, reverse, check)
        return sort_key

    def _estimate_between(self, low: bytes, high: bytes) -> int:
        return self._elements.rows.estimate_between(low, high)

    def _delete_at(self, sort_key: bytes) -> None:
        self._elements.delete(sort_key)

    def _key_at(self, sort_key: bytes) -> Any:
        return self._elements.key(self._elements.row(sort_key)[0])

    def _between(
        self, low: bytes, high: bytes, reverse: bool, limit: int | None
    ) -> Iterator[tuple[Any, Any]]:
        return islice(self._elements.iterate(ITEMS, reverse, "", low, high), limit)


def key_identity(key: Any) -> Cell:
    """Return the form of a dict key by which its row is looked up.

    Equal keys, such as 1 and 1.0, share it.
    """
    plain = key
    if isinstance(key, str):
        plain = key if type(key) is str else str.__str__(key)
    elif isinstance(key, int) or (isinstance(key, float) and key.is_integer()):
        plain = int(key)
    else:
        return sort_key_of(key)
    return plain if is_own_cell(plain) else sort_key_of(key)


class DictView(_MappingView):
    """A view that lets a command or query use an attribute's stored rows as a `dict`."""

    __slots__ = ("_elements",)
    stands_for: ClassVar[Any] = dict
    is_indexed = True
    _on_resize = "dictionary changed size during iteration"

    def _find(self, key: Any) -> Any:
        elements = self._elements
        elements.access.check()
        if (type(key) is str and key.isascii()) or (type(key) is int and key.bit_length() < 64):
            return elements.rows.find(key)
        sort_key = elements.rows.find(identity := key_identity(key))
        if sort_key is not None and type(identity) is bytes and MEMBER in identity:
            require_same_key(elements.key(elements.row(sort_key)[0]), key)
        return self._find_other(key) if sort_key is None and isinstance(key, Flag) else sort_key

    def _find_other(self, key: Any) -> Any:
        """Return the position of a flag that another version of Python has stored, or None."""
        elements = self._elements
        identity = key_identity(other_value(key)) if isinstance(key, int) else other_sort_key(key)
        if (at := elements.rows.find(identity)) is None:
            return None
        return at if type(elements.key(elements.row(at)[0])) is type(key) else None

    def _add(self, key: Any, value: Any) -> None:
        elements, cell = self._elements, key_identity(key)
        if cell is not key:
            cell = join_key((cell, elements.access.encode(key, f"{elements.where}[key]")))
        elements.put(elements.beyond(-1), cell, value)

    def __str__(self) -> str:
        # `json.dumps(view, default=str)` would write one string, where a dict gives an object.
        if calling_frame().f_globals.get("__name__") == "json.encoder":
            raise TypeError("a DictView is not JSON serializable")
        return repr(self)

    @classmethod
    def fromkeys(cls, *arguments: Any) -> Any:
        return cls.stands_for.fromkeys(*arguments)

    __or__ = on_copy(operator.or_)
    __ror__ = reflected(operator.or_)

    def __ior__(self, other: Any) -> Any:  # type: ignore[misc]  # `__or__` is untyped
        self.update(other)
        return self


class OrderedDictView(DictView):
    """A view that lets a command or query use an attribute's stored rows as an `OrderedDict`."""

    __slots__ = ()
    stands_for = OrderedDict
    _on_resize = "OrderedDict mutated during iteration"

    def _iterate(self, what: int, reverse: bool) -> Iterator[Any]:
        # Unlike a dict, it may change after its last item.
        return islice(super()._iterate(what, reverse), len(self))

    def popitem(self, last: bool = True) -> tuple[Any, Any]:
        return self._pop_end(-1 if last else 0)

    def move_to_end(self, key: Any, last: bool = True) -> None:
        elements, side = self._elements, -1 if last else 0
        if (sort_key := self._find(key)) is None:
            raise KeyError(key)
        if sort_key != elements.rows.end(side):
            elements.move(sort_key, elements.beyond(side))


class DefaultDictView(DictView):
    """A view that lets a command or query use an attribute's stored rows as a `defaultdict`.

    The keys that a query adds by reading them are discarded when the query ends.
    """

    __slots__ = ()
    stands_for = defaultdict

    @property
    def default_factory(self) -> Any:
        return self._elements.empty.default_factory

    @default_factory.setter
    def default_factory(self, _factory: Any) -> None:
        raise ConfigError(
            f"the factory of {self._elements.where} cannot change; assign a new defaultdict instead"
        )

    def __missing__(self, key: Any) -> Any:
        if self.default_factory is None:
            raise KeyError(key)
        elements, value = self._elements, self.default_factory()
        if not (was_writable := elements.is_writable):
            elements.make_private()
        elements.is_writable = True
        try:
            self[key] = value
        finally:
            elements.is_writable = was_writable
        return value


_COUNTER: Final = vars(Counter)


class CounterView(DictView):
    """A view that lets a command or query use an attribute's stored rows as a `collections.Counter`.

    It borrows those methods of `Counter` that work on any mapping.
    """

    __slots__ = ()
    stands_for = Counter

    def __missing__(self, key: Any) -> Any:
        return 0

    def __delitem__(self, key: Any) -> None:
        self.pop(key, None)

    def update(self, counts: Any = None, /, **named: Any) -> None:  # pyright: ignore[reportIncompatibleMethodOverride]
        given: Any = real(counts)
        if not isinstance(counts, Mapping):
            for key in () if counts is None else counts:
                self[key] += 1
        elif self:
            for key, count in given.items():
                self[key] = count + self[key]
        else:
            super().update(given)
        if named:
            self.update(named)

    total = _COUNTER["total"]
    most_common = _COUNTER["most_common"]
    elements = _COUNTER["elements"]
    subtract = _COUNTER["subtract"]
    _keep_positive = _COUNTER["_keep_positive"]
    __pos__ = _COUNTER["__pos__"]
    __neg__ = _COUNTER["__neg__"]
    __iadd__ = _COUNTER["__iadd__"]
    __isub__ = _COUNTER["__isub__"]
    __iand__ = _COUNTER["__iand__"]
    __ior__ = _COUNTER["__ior__"]
    __add__ = on_copy(operator.add)
    __sub__ = on_copy(operator.sub)
    __and__ = on_copy(operator.and_)
    if "__xor__" in _COUNTER:  # since Python 3.15
        __xor__ = on_copy(operator.xor)
        __ixor__ = _COUNTER["__ixor__"]
    __eq__ = on_copy(operator.eq)
    __lt__ = on_copy(operator.lt)
    __le__ = on_copy(operator.le)
    __gt__ = on_copy(operator.gt)
    __ge__ = on_copy(operator.ge)
    __hash__: ClassVar[Any] = None
