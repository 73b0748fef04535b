"""Remember what objects hold, to detect a later change and to take it back in place."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import repeat
from operator import is_
from typing import Any, NamedTuple

from mosaik.machines.values.shapes import (
    ATOMS,
    FIELDS_SET,
    Names,
    Shape,
    UnsupportedValue,
    shape_of,
)


class ObjectState(NamedTuple):
    """The parts that one object had. Without a `shape`, its class is unsupported and they are unknown."""

    value: Any
    shape: Shape | None
    names: Names = ()
    parts: Sequence[Any] = ()

    def has_changed(self) -> bool:
        """Return True if the object is known to have other parts now, or another class."""
        if self.shape is None:
            return False
        if self.value.__class__ is not self.shape.cls:
            return True
        names, parts = self.shape.split(self.value)
        if names != self.names or len(parts) != len(self.parts):
            return True
        if all(map(is_, parts, self.parts)):
            return False
        return not all(map(_is_same_part, names or repeat(""), parts, self.parts))

    def restore(self) -> None:
        """Give the object these parts again, or raise `UnsupportedValue`."""
        if self.shape is None:
            raise UnsupportedValue(
                f"it was given a {type(self.value).__name__}, through which it may have changed "
                "anything. Pass only values that a command can take"
            )
        if self.value.__class__ is not self.shape.cls:
            raise UnsupportedValue(
                f"it changed the class of a {self.shape.cls.__name__}. Store a new object instead"
            )
        # An object that is left alone keeps its iterators valid.
        if self.has_changed():
            self.shape.refill(self.value, self.names, self.parts)


def states_within(value: Any, seen: dict[int, Any], skip: type | None) -> Iterator[ObjectState]:
    """Yield the state of each object in a value that can change, and add it to `seen` by its `id`.

    It enters neither the objects that were seen before, nor the instances of `skip`.
    """
    pending = [value]
    while pending:
        each = pending.pop()
        if type(each) in ATOMS or id(each) in seen or (skip and isinstance(each, skip)):
            continue
        seen[id(each)] = each
        shape = shape_of(each.__class__)
        if shape is None:
            yield ObjectState(each, None)
            continue
        if shape.is_scalar:
            continue
        try:
            names, parts = shape.split(each)
        except UnsupportedValue:
            yield ObjectState(each, None)
            continue
        # A frozen object is included, because `object.__setattr__` changes it all the same.
        if shape.is_mutable or shape.is_object or shape.may_change:
            yield ObjectState(each, shape, names, parts)
        if not ATOMS.issuperset(map(type, parts)):
            pending += parts[:-1] if shape.cls is defaultdict else parts


def _is_same_part(name: str, one: Any, other: Any) -> bool:
    """Compare by identity, except for the parts that `Shape.split` creates anew."""
    is_created = name == FIELDS_SET or (type(one) is type(other) and type(one) in (bytes, int))
    return one is other or (is_created and bool(one == other))
