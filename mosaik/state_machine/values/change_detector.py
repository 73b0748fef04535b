"""Tells quickly whether any of many decoded values has changed, or is still in use elsewhere.

Theory of operation
-------------------
A `ChangeDetector` walks the values once, class by class, and lists the objects in them that can change.
`gc.get_referents` returns the referents of all those objects in one call: their classes, attributes and
items. The values are unchanged while the referents are the same objects, the containers have the same
lengths, and the dicts have the same keys. An object whose contents that call does not show is compared
through its `Shape`.

The reverse does not hold. An assignment of an equal value counts as a change, and so does a key that a
`defaultdict` has added. `mosaik.state_machine.values.difference` tells those from real changes.

A freshly decoded value is a tree, so the number of references to each of its objects is known. A higher
number means that other code holds the object, and may yet change it.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from gc import get_referents
from itertools import islice, repeat
from operator import attrgetter, gt, is_
from sys import getrefcount
from types import FunctionType
from typing import Any, Final

from mosaik.state_machine.values.object_state import ObjectState
from mosaik.state_machine.values.sets import StableSet
from mosaik.state_machine.values.shapes import ATOMS, UnsupportedValue, shape_of

_DICTS: Final = (dict, OrderedDict, defaultdict, Counter)
_SIZED: Final = frozenset((list, set, StableSet, deque, *_DICTS))
_UNCHECKED_OBJECTS: Final = 512
#: Below this depth, the walk looks out for cycles.
_SHALLOW: Final = 4
_MAX_CONSTANT_DEPTH: Final = 8
#: What `getrefcount` adds to the references that the program has.
_OWN_REFERENCES: Final = sum(map(getrefcount, [object()])) - 1
_value_of: Final = attrgetter("value")

#: Classes whose instances never change. This spares the walk a look at each of their instances.
CONSTANT_CLASSES: Final[set[type]] = {*ATOMS}
_MAX_CONSTANT_CLASSES: Final = 1024


def is_constant(value: Any, trusts_frozen: bool, depth: int = 0) -> bool:
    """Return True if nothing in a value can change. See `ChangeDetector` for `trusts_frozen`."""
    cls: Any = value.__class__
    shape = None if cls in CONSTANT_CLASSES else shape_of(cls)
    if (
        cls in CONSTANT_CLASSES
        or issubclass(cls, type | FunctionType)
        or (shape and shape.is_scalar)
    ):
        if len(CONSTANT_CLASSES) > _MAX_CONSTANT_CLASSES:
            CONSTANT_CLASSES.intersection_update(ATOMS)
        CONSTANT_CLASSES.add(cls)
        return True
    if shape is None or shape.is_mutable or shape.may_change or depth > _MAX_CONSTANT_DEPTH:
        return False
    if shape.is_object and not trusts_frozen:
        return False
    parts = value if cls is tuple else shape.split(value)[1]
    return CONSTANT_CLASSES.issuperset(map(type, parts)) or all(
        is_constant(part, trusts_frozen, depth + 1) for part in parts
    )


def _pieces(items: list[Any], check: Callable[[], None]) -> Iterable[list[Any]]:
    """Split a long list, and call `check` before each piece. A single call would block all threads."""

    def split() -> Iterator[list[Any]]:
        for start in range(0, len(items), _UNCHECKED_OBJECTS):
            check()
            yield items[start : start + _UNCHECKED_OBJECTS]

    return (items,) if len(items) <= _UNCHECKED_OBJECTS else split()


def _keys_of(dicts: list[Any]) -> list[Any]:
    keys: list[Any] = []
    for each in dicts:
        keys += each  # This is twice as fast as `chain`, which makes an iterator for each dict.
    return keys


class ChangeDetector:
    """Remembers the contents of freshly decoded values. Only one thread at a time may use it.

    With `trusts_frozen`, an object that only `object.__setattr__` could change is not checked. `check` is
    called now and then.

    Attributes:
        values: The values to check. For `count_holders`, this must be the owner's only reference to each.
        is_complete: False if a value has contents that the detector cannot see, such as those of a registered
            type. Such a value must be used by only one call.
    """

    __slots__ = (
        "_constant_count",
        "_dicts",
        "_keys",
        "_lengths",
        "_objects",
        "_parts",
        "_sized",
        "_states",
        "_trusts_frozen",
        "is_complete",
        "values",
    )

    def __init__(self, values: list[Any], trusts_frozen: bool, check: Callable[[], None]) -> None:
        self._trusts_frozen = trusts_frozen
        self.values = values
        self.is_complete = True
        self._objects: list[Any] = []
        self._parts: list[Any] = []
        self._sized: list[Any] = []
        self._lengths: list[int] = []
        self._dicts: list[Any] = []
        self._keys: list[Any] = []
        self._states: list[ObjectState] = []
        #: How many of the values are constants, and so in neither `_objects` nor `_states`.
        self._constant_count = 0
        self._walk(check)

    @property
    def size(self) -> int:
        """About the bytes that the values and the detector take, apart from the contents of long texts."""
        return 96 * len(self._objects) + 32 * len(self._parts) + 512 * len(self._states)

    def _walk(self, check: Callable[[], None]) -> None:
        level, depth, seen = self.values, 0, set[int]()
        while level:
            deeper: list[Any] = []
            check()
            for some in _pieces([it for it in level if type(it) not in CONSTANT_CLASSES], check):
                for cls in (classes := {*map(type, some)}):
                    objects = [it for it in some if type(it) is cls] if len(classes) > 1 else some
                    if depth > _SHALLOW:
                        objects = [*{id(it): it for it in objects if id(it) not in seen}.values()]
                        seen.update(map(id, objects))
                    deeper += self._add(cls, objects)
            if not depth:
                self._constant_count = len(level) - len(self._objects) - len(self._states)
            level, depth = deeper, depth + 1

    def _add(self, cls: Any, objects: list[Any]) -> list[Any]:
        """Remember objects of one class, and return the objects that they refer to."""
        shape = shape_of(cls)
        if shape is None or not shape.is_mutable:
            objects = [it for it in objects if not is_constant(it, self._trusts_frozen)]
        if not objects:
            return objects
        if shape is None or (shape.may_change and not shape.only_gains_attributes):
            self.is_complete = False
            # A record with a cached property is frozen, and has only immutable fields.
            if shape is None or (shape.is_object and not shape.is_mutable):
                return []
        if cls.__dictoffset__:  # Until this, an object may have no dict that names its attributes.
            deque(map(vars, objects), maxlen=0)
        parts = get_referents(*objects)
        if cls in _SIZED:
            self._sized += objects
            self._lengths += map(len, objects)
            if cls in _DICTS:
                self._dicts += objects
                self._keys += _keys_of(objects)
        elif not issubclass(cls, tuple) and not (
            shape.shows_referents() and len(parts) >= shape.count_referents() * len(objects)
        ):
            states = [ObjectState(it, shape, *shape.split(it)) for it in objects]
            self._states += states
            return [part for state in states for part in state.parts]
        self._objects += objects
        self._parts += parts
        return parts

    def is_unchanged(self, check: Callable[[], None]) -> bool:
        """Return True if it is certain that no value has changed, at any depth."""
        parts, count = iter(self._parts), 0
        for objects in _pieces(self._objects, check):
            count += len(now := get_referents(*objects))
            if not all(map(is_, now, parts, strict=False)):
                return False
        if count != len(self._parts):
            return False
        for sized, lengths in zip(
            _pieces(self._sized, check), _pieces(self._lengths, check), strict=True
        ):
            if [*map(len, sized)] != lengths:
                return False
        count = 0
        for dicts in _pieces(self._dicts, check):
            keys = _keys_of(dicts)
            if keys != (
                self._keys if dicts is self._dicts else self._keys[count : count + len(keys)]
            ):
                return False
            count += len(keys)
        try:
            for state in self._states:
                check()
                if state.has_changed():
                    return False
        except UnsupportedValue:
            return False
        return True

    def count_holders(self, check: Callable[[], None]) -> int:
        """Count the references that other code has to the objects in the values, if those are unchanged."""
        objects, found = iter(self._objects), 0
        for start in range(0, len(self._objects), _UNCHECKED_OBJECTS):
            if start:
                check()
            found += sum(map(getrefcount, islice(objects, _UNCHECKED_OBJECTS)))
        if self._states:
            found += sum(map(getrefcount, map(_value_of, self._states)))
        # Each object is in a list or a state, and is either in `values` or in both `_parts` and its parent.
        expected = (_OWN_REFERENCES + 3) * (len(self._objects) + len(self._states))
        expected += len(self._sized) + len(self._dicts) - len(self.values) + self._constant_count
        return found - expected

    def find_held(self, check: Callable[[], None], is_unchanged: bool) -> list[bool]:
        """Return for each value whether other code holds a part of it. The detector is then unusable.

        `is_unchanged` is what that method has returned.
        """
        holders = self.count_holders(check)
        values = self.values
        for objects in self._objects, self._parts, self._sized, self._dicts, self._keys:
            objects.clear()
        self._states.clear()
        counts = [count - _OWN_REFERENCES - 1 for count in map(getrefcount, values)]
        if is_unchanged and sum(counts) == holders:
            return [*map(gt, counts, repeat(0))]
        detectors = (
            ChangeDetector([values[at]], self._trusts_frozen, check) for at in range(len(values))
        )
        return [it.count_holders(check) > 1 for it in detectors]  # One holder is `values`.
