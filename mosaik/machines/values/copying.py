"""Copy a result, so that its receiver shares nothing mutable with the machine."""

from __future__ import annotations

from collections.abc import MappingView, Sequence
from contextlib import suppress
from copy import deepcopy
from types import MappingProxyType
from typing import Any, Final

from mosaik.machines.values.sets import StableFrozenSet, StableSet
from mosaik.machines.values.shapes import (
    ATOMS,
    STANDARD,
    Names,
    Shape,
    Split,
    UnsupportedValue,
    shape_of,
)

#: The classes that only state has, and the ordinary ones that take their place in a copy.
_ORDINARY: Final[dict[type, Shape]] = {
    StableSet: STANDARD["set"],
    StableFrozenSet: STANDARD["frozenset"],
}


def copy_value(value: Any) -> Any:
    """Return a deep copy. Unlike `deepcopy`, it runs no `__post_init__` and does not recurse."""
    copies: dict[int, Any] = {}
    stack: list[tuple[Shape, Names, Any, Any, list[Any]]] = []
    remaining, done = iter((value,)), list[Any]()
    while True:
        for part in remaining:
            if type(part) in ATOMS:
                done.append(part)
            elif id(part) in copies or (started := _start(part, copies)) is None:
                done.append(copies[id(part)])
            else:
                shape, names, empty, parts = started
                stack.append((shape, names, empty, remaining, done))
                remaining, done = iter(parts), []
                break
        else:
            if not stack:
                return done[0]
            parts = done
            shape, names, empty, remaining, done = stack.pop()
            done.append(shape.build(empty, names, parts))


def _start(value: Any, copies: dict[int, Any]) -> tuple[Shape, Names, Any, Sequence[Any]] | None:
    """Add the copy of a value to `copies` and return None, or return what remains to be copied."""
    cls: Any = value.__class__
    shape = shape_of(cls)
    split: Split | None = None
    with suppress(UnsupportedValue):
        if shape is not None:
            split = ((), ()) if shape.is_scalar else shape.split(value)
    if shape is None or split is None:
        copies[id(value)] = _copy_other(value)
        return None
    names, parts = split
    shape = _ORDINARY.get(cls, shape)
    if not ATOMS.issuperset(map(type, parts)):
        is_created = shape.is_mutable or shape.is_object
        return (
            shape,
            names,
            copies.setdefault(id(value), shape.new()) if is_created else None,
            parts,
        )
    if shape.is_mutable or cls in _ORDINARY:
        copies[id(value)] = shape.build(shape.new() if shape.is_mutable else None, names, parts)
    else:
        copies[id(value)] = value
    return None


def _copy_other(value: Any) -> Any:
    """Copy a value that has no shape. A view of a dict becomes a list or a dict."""
    items: Any = value
    if isinstance(value, MappingView | MappingProxyType):
        return copy_value(dict(items) if isinstance(value, MappingProxyType) else list(items))
    return deepcopy(value)
