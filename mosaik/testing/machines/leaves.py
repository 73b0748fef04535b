"""Flatten a value, so that two runs can be compared although some of their parts are random."""

from collections.abc import Iterator
from typing import Any, Final

from mosaik.state_machine.values.shapes import ATOMS, UnsupportedValue, shape_of
from mosaik.testing.checks.digest import digest_of

#: The positions of the parts that lead from a value to one of its leaves.
Path = tuple[int, ...]
#: A part that is nested more deeply is one leaf, which bounds the work on chains and shared parts.
_MAX_DEPTH: Final = 10


def leaves_of(value: Any) -> Iterator[tuple[Path, Any]]:
    """Yield each atom within a value, and the size of each container. Any other part is its digest."""
    pending: list[tuple[Path, Any, frozenset[int]]] = [((), value, frozenset())]
    while pending:
        path, part, above = pending.pop()
        cls: Any = part.__class__
        if cls in ATOMS:
            yield path, part
            continue
        shape = shape_of(cls) if len(path) < _MAX_DEPTH and id(part) not in above else None
        try:
            has_parts = shape is not None and not (shape.is_scalar or shape.is_unordered)
            parts = shape.split(part)[1] if shape and has_parts else None
        except UnsupportedValue:
            parts = None
        if parts is None:
            yield path, (digest_of(part),)
        else:
            yield path, (cls.__name__, len(parts))
            pending += (((*path, at), each, above | {id(part)}) for at, each in enumerate(parts))


def unordered_leaves(value: Any) -> list[str]:
    """Return the leaves in an order that does not depend on how a set was iterated."""
    return sorted(
        ascii(leaf) if type(leaf) is not int else hex(leaf) for _, leaf in leaves_of(value)
    )
