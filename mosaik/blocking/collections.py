"""The blocking form of `mosaik.collections.Dict`.

The writer is also a `MutableMapping`. It overrides the inherited methods that read and then write, so that
each is one atomic command. `clear` keeps its result, although the abstract class returns None.
"""

# pyright: reportPrivateUsage=false, reportIncompatibleMethodOverride=false

from __future__ import annotations

from collections.abc import (
    Awaitable,
    Callable,
    ItemsView,
    Iterator,
    Mapping,
    MutableMapping,
    ValuesView,
)
from functools import wraps
from itertools import chain, islice
from typing import Any, Concatenate, Final, Generic, ParamSpec, TypeVar, overload

from mosaik import collections as aio
from mosaik.blocking.group import Group
from mosaik.blocking.handle import Attribute, Closing, Handle, call, read, unwrap, waits
from mosaik.blocking.network import Network
from mosaik.collections.replica import table
from mosaik.collections.replica.machine import Write
from mosaik.network import Network as AsyncNetwork

A = TypeVar("A")
T = TypeVar("T")
U = TypeVar("U")
K = TypeVar("K")
V = TypeVar("V")
Args = ParamSpec("Args")

_Async = Callable[Concatenate[AsyncNetwork, Args], T]
_Sync = Callable[Concatenate[Network, Args], T]

#: The elements that an iterator decodes in one turn of the loop.
_BATCH: Final = 256
_MISSING: Final[Any] = object()


def _writes(
    method: Callable[Concatenate[A, Args], Awaitable[T]],
) -> Callable[Concatenate[Any, Args], T]:
    """`waits` for a writer, whose class derives from the reader's and so is typed as its handle."""
    return waits(method)


# A writer is also a reader. The keywords keep the overloads apart.
@overload
def _opens(*, writer: _Async[Args, aio.Dict[K, V]]) -> _Sync[Args, Dict[K, V]]: ...
@overload
def _opens(*, reader: _Async[Args, aio.DictReader[K, V]]) -> _Sync[Args, DictReader[K, V]]: ...
def _opens(**named: Callable[..., Any]) -> Callable[..., object]:
    """Return the blocking form of a constructor."""
    (create,) = named.values()

    @wraps(create)
    def blocking(network: Network, *args: Any, **kwargs: Any) -> object:
        opened = read(network, lambda node: create(node, *args, **kwargs))
        return Dict[Any, Any](opened) if "writer" in named else DictReader[Any, Any](opened)

    return staticmethod(blocking)


def _iterate(handle: Handle[A], start: Callable[[A], Iterator[T]]) -> Iterator[T]:
    items = read(handle, start)
    return chain.from_iterable(
        iter(lambda: read(handle, lambda _: list(islice(items, _BATCH))), [])
    )


class CollectionWhen(Handle[aio.CollectionWhen]):
    """The conditions of a collection. Each method blocks until its condition holds."""

    online = waits(aio.CollectionWhen.online)
    offline = waits(aio.CollectionWhen.offline)
    updated = waits(aio.CollectionWhen.updated)
    reaches = waits(aio.CollectionWhen.reaches)


class DictReader(Closing[aio.DictReader[K, V]], Mapping[K, V], Generic[K, V]):
    """A read-only handle of a `Dict`; see `mosaik.collections.DictReader`.

    Each read is atomic, and an iterator keeps the state from when it was created. A write may be
    applied between two reads. Open it with a blocking `Network`.
    """

    name = Attribute[str]()
    version = Attribute[int]()
    sync = waits(aio.Collection[Any].sync)

    @property
    def group(self) -> Group[Any, Any, Any]:
        """The underlying group, for operations such as ``inspect``, ``backup`` and ``leave``."""
        return Group(unwrap(self).group)

    def when(self, *, timeout: float | None = None) -> CollectionWhen:
        """Return the conditions. Each wait raises `TimeoutError` after ``timeout`` seconds, unless None."""
        return CollectionWhen(read(self, aio.Collection[Any].when), timeout=timeout)

    def __len__(self) -> int:
        return read(self, len)

    def __getitem__(self, key: K) -> V:
        return read(self, lambda each: each[key])

    def __iter__(self) -> Iterator[K]:
        return _iterate(self, lambda each: each.__iter__())

    def values(self) -> ValuesView[V]:
        """Return a view of the values. Writes do not affect an iteration that has begun."""
        return _Values(self)

    def items(self) -> ItemsView[K, V]:
        """Return a view of the keys and values. Writes do not affect an iteration that has begun."""
        return _Items(self)


class _Values(ValuesView[V]):
    _mapping: DictReader[object, V]

    def __contains__(self, value: object) -> bool:
        return any(each == value for each in self)

    def __iter__(self) -> Iterator[V]:
        return _iterate(self._mapping, lambda each: iter(each.values()))


class _Items(ItemsView[K, V]):
    _mapping: DictReader[K, V]

    def __iter__(self) -> Iterator[tuple[K, V]]:
        return _iterate(self._mapping, lambda each: iter(each.items()))


class Dict(DictReader[K, V], MutableMapping[K, V]):
    """The blocking form of `mosaik.collections.Dict`, and a `MutableMapping` with atomic writes."""

    writer = _opens(writer=aio.Dict.writer)
    reader = _opens(reader=aio.Dict.reader)
    insert = _writes(aio.Dict[K, V].insert)
    extend = _writes(aio.Dict[K, V].extend)
    remove = _writes(aio.Dict[K, V].remove)
    remove_many = _writes(aio.Dict[K, V].remove_many)
    compare_exchange = _writes(aio.Dict[K, V].compare_exchange)
    clear = _writes(aio.Dict[K, V].clear)  # type: ignore[arg-type]  # pyright: ignore[reportAssignmentType]

    def _write(self, command: Write[T]) -> T:
        return call(self, lambda each: each._write(command))

    def __setitem__(self, key: K, value: V) -> None:
        self.insert(key, value)

    def __delitem__(self, key: K) -> None:
        self.pop(key)

    def update(self, other: Any = (), /, **named: V) -> None:
        items: Any = dict(other, **named)
        self.extend(items)

    def pop(self, key: K, default: U = _MISSING) -> V | U:
        value = self._write(table.Put(unwrap(self)._keys.probe(key), None))
        if value is None and default is _MISSING:
            raise KeyError(key)
        return default if value is None else unwrap(self)._values.decode(value)

    def popitem(self) -> tuple[K, V]:
        if (item := self._write(table.PopLast())) is None:
            raise KeyError(f"{self.name!r} is empty")
        return unwrap(self)._keys.decode(item[0]), unwrap(self)._values.decode(item[1])

    def setdefault(self, key: K, default: Any = None) -> V:
        keys, values = unwrap(self)._keys, unwrap(self)._values
        return values.decode(
            self._write(table.SetDefault(keys.encode(key), values.encode(default)))
        )
