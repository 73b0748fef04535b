"""Flattens a nested value into its scalars (leaves), which can then be compared one by one.

That lets two runs be compared although some parts of their results are random.
"""

from collections.abc import Iterator
from typing import Any, Final

from mosaik.state_machine.values.shapes import ATOMS, UnsupportedValue, shape_of
from mosaik.testing.checks.digest import digest_of

#: The positions of the parts that lead from a value to one of its leaves.
type Path = tuple[int, ...]
#: A part that is nested more deeply is one leaf, which bounds the work on chains and shared parts.
_MAX_DEPTH: Final = 10


def leaves_of(value: Any) -> Iterator[tuple[Path, Any]]:
    """Yield the position and the value of each scalar within a value, and the size of each container.

    A part that is not taken apart, such as a set, is represented by its digest.
    """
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
    """Return the scalars within a value as sorted text, so that their order does not affect a comparison."""
    return sorted(
        ascii(leaf) if type(leaf) is not int else hex(leaf) for _, leaf in leaves_of(value)
    )
