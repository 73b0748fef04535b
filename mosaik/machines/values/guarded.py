"""Dicts that tell the snapshots in progress about each value before a command gets it."""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Iterable, Iterator
from typing import Any, Final, Protocol
from weakref import ref


class Observer(Protocol):
    """A snapshot in progress."""

    def preserve(self, values: Iterable[Any]) -> None:
        """Save what these values hold now, because the caller may modify them next."""
        ...


def _guarded_class(base: Any) -> Any:
    def notify(self: Any, values: Iterable[Any]) -> None:
        observers = [observer for each in self._observers if (observer := each()) is not None]
        for observer in observers:
            observer.preserve(values)
        if not observers:
            self._observers = ()

    def returning_one(method: Any) -> Any:
        def guarded(self: Any, /, *arguments: Any, **options: Any) -> Any:
            value = method(self, *arguments, **options)
            if self._observers:
                notify(self, (value,))
            return value

        return guarded

    def exposing_all(method: Any) -> Any:
        def guarded(self: Any, /, *arguments: Any) -> Any:
            if self._observers:
                notify(self, dict[Any, Any].values(self))
            return method(self, *arguments)

        return guarded

    def get_item(self: Any, key: Any) -> Any:  # `returning_one`, without the cost of `*arguments`
        value = base.__getitem__(self, key)
        if self._observers:
            notify(self, (value,))
        return value

    def create(cls: Any, /, *_arguments: Any, **_options: Any) -> Any:
        self = base.__new__(cls)
        self._observers = ()
        return self

    def iterate(self: Any) -> Iterator[Any]:
        # `dict(self)` and `{**self}` bypass `__getitem__` unless `__iter__` is overridden.
        keys: Iterator[Any] = base.__iter__(self)
        return keys

    def reduce(self: Any, _protocol: int) -> tuple[Any, ...]:
        return base, _arguments(self), None, None, iter(self.items())

    methods = {"__new__": create, "__getitem__": get_item, "__iter__": iterate}
    for name in ("get", "pop", "popitem", "setdefault"):
        methods[name] = returning_one(getattr(base, name))
    for name in ("values", "items", "copy", "__or__"):
        methods[name] = exposing_all(getattr(base, name))
    namespace = {"__slots__": ("_observers",), "__reduce_ex__": reduce, **methods}
    return type(base.__name__, (base,), namespace)


def _arguments(value: Any) -> tuple[Any, ...]:
    return (value.default_factory,) if isinstance(value, defaultdict) else ()


#: The guarded subclass of each kind of dict.
GUARDED: Final[dict[type, Any]] = {
    base: _guarded_class(base) for base in (dict, OrderedDict, defaultdict)
}


def guard(value: Any) -> Any:
    """Return a guarded dict with the items of a dict whose class is in `GUARDED`."""
    guarded = GUARDED[value.__class__](*_arguments(value), value)
    if hasattr(value, "__dict__"):
        guarded.__dict__.update(value.__dict__)
    return guarded


def observe(value: Any, observer: Observer) -> bool:
    """Notify an observer for as long as it lives. Return False if the value is not a guarded dict."""
    if type(value) not in GUARDED.values():
        return False
    value._observers = (ref(observer), *(each for each in value._observers if each() is not None))
    return True
