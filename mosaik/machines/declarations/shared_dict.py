"""A dict of mutable values that shares them with a snapshot in progress (copy-on-access).

Theory of operation
-------------------
Encoding a large dict of mutable values between two commands would stall the event loop. Instead, the
snapshot gets a shallow copy, the *image*, and encodes it on a worker thread. The values in the image
must not change meanwhile. So before the live dict hands out a value that an image also holds, it
replaces its own with a deep copy. Commands never see the image's objects, and no lock is needed.

The dict has these checks only while an image exists: it switches its class, so that it is as fast as a
plain dict at other times. Images are held weakly, so an abandoned snapshot needs no cleanup.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterator
from typing import Any

__all__ = ["Image", "SharedDict"]


class Image:
    """The items of a `SharedDict` at one time. They stay unchanged while this object is alive."""

    def __init__(self, items: dict[Any, Any]) -> None:
        self.items = items


class SharedDict(dict[Any, Any]):
    """A dict that can share its values with images."""

    __slots__ = ("_copy_value", "_images", "_is_reading")

    def __init__(
        self,
        items: dict[Any, Any],
        copy_value: Callable[[Any], Any],
        is_reading: Callable[[], bool],
    ) -> None:
        super().__init__(items)
        self._copy_value = copy_value
        #: True during a query, which modifies nothing and so needs no copies.
        self._is_reading = is_reading
        self._images: list[weakref.ref[Image]] = []

    def image(self) -> Image:
        """Return the current items, and protect their values from now on."""
        self._become(SharedDict)
        image = Image(self.copy())
        self._images = [weakref.ref(image), *(each for each in self._images if each() is not None)]
        self._become(_GuardedDict)
        return image

    def plain(self) -> dict[Any, Any]:
        """Return a plain dict with the same values, for reading only."""
        return dict(super().items())

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (list(self.items()),)

    def _become(self, cls: type) -> None:
        object.__setattr__(self, "__class__", cls)

    def _unshare(self, keys: Any) -> None:
        """Replace the values of these keys with copies, if an image holds them."""
        images = [image.items for each in self._images if (image := each()) is not None]
        if not images:
            self._become(SharedDict)
        elif not self._is_reading():
            for key in keys:
                value = super().get(key)
                if value is not None and any(items.get(key) is value for items in images):
                    self[key] = self._copy_value(value)


def _unsharing_one(name: str) -> Any:
    method = getattr(dict, name)

    def guarded(self: Any, key: Any, /, *default: Any) -> Any:
        self._unshare((key,))
        return method(self, key, *default)

    return guarded


def _unsharing_all(name: str) -> Any:
    method = getattr(dict, name)

    def guarded(self: Any, /, *arguments: Any) -> Any:
        self._unshare(self)
        return method(self, *arguments)

    return guarded


class _GuardedDict(SharedDict):
    """A `SharedDict` while an image may exist. It overrides every method that hands out a value."""

    __slots__ = ()

    __getitem__ = _unsharing_one("__getitem__")
    get = _unsharing_one("get")
    pop = _unsharing_one("pop")
    setdefault = _unsharing_one("setdefault")
    values = _unsharing_all("values")
    items = _unsharing_all("items")
    copy = _unsharing_all("copy")
    __or__ = _unsharing_all("__or__")

    def popitem(self) -> tuple[Any, Any]:
        self._unshare([next(reversed(self))] if self else [])
        return dict[Any, Any].popitem(self)

    def __iter__(self) -> Iterator[Any]:
        # `dict(self)` and `{**self}` bypass `__getitem__` unless this method is overridden.
        return super().__iter__()
