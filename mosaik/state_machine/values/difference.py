"""Compare a value that a query has read with a fresh copy, to tell a real change from an effect of reading.

Reading may add a key to a `defaultdict`, fill a `cached_property`, or set a private attribute of a Pydantic
model. None of that is a change, and neither is the assignment of the value that a field already has.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable
from itertools import repeat
from typing import Any, Final

from mosaik.state_machine.values.shapes import (
    ATOMS,
    FIELDS_SET,
    PRIVATE,
    STANDARD,
    Shape,
    UnsupportedValue,
    shape_of,
)

_UNCHECKED_PAIRS: Final = 64
_IGNORED: Final = (FIELDS_SET, PRIVATE)
#: The factories that give the same value at each call.
_PLAIN_FACTORIES: Final = ATOMS.union(shape.cls for shape in STANDARD.values())


def differs(value: Any, original: Any, check: Callable[[], None]) -> bool:
    """Return True if `value` is no longer what `original` is. `check` is called now and then."""
    pending = [iter([(value, original)])]
    #: The pairs that were split. They must live, so that no later object gets their ids.
    seen: dict[tuple[int, int], object] = {}
    count = 0
    while pending:
        for pair in pending.pop():
            if not (count := count + 1) % _UNCHECKED_PAIRS:
                check()
            now, then = pair
            if now is then:
                continue
            if (cls := now.__class__) is not then.__class__:
                return True
            if cls in ATOMS:
                if repr(now) != repr(then) if cls is float else now != then:
                    return True
            elif (shape := shape_of(cls)) and seen.setdefault((id(now), id(then)), pair) is pair:
                if (parts := _paired_parts(shape, now, then)) is None:
                    return True
                pending.append(iter(parts))
    return False


def _paired_parts(shape: Shape, now: Any, then: Any) -> Iterable[tuple[Any, Any]] | None:
    """Return the pairs of parts that must be the same, or None if the two objects differ anyway."""
    if shape.is_unordered:
        return () if now == then else None
    if shape.cls is defaultdict and len(now) > len(then):
        keys, values, count = [*now], [*now.values()], len(then)
        pairs = [*zip([*keys[:count], *values[:count]], [*then, *then.values()], strict=True)]
        if then.default_factory in _PLAIN_FACTORIES:
            pairs += zip(values[count:], repeat(then.default_factory()))
        return pairs
    try:
        old_names, old_parts = shape.split(then)
    except UnsupportedValue:  # A default need not be storable.
        return ()
    try:
        names, parts = shape.split(now)
    except UnsupportedValue:
        return None
    if shape.may_change and not shape.is_object and shape.split(then)[1] != old_parts:
        return ()  # The encoder of a registered type gives other bytes each time.
    if len(parts) != len(old_parts) or {*names} != {*old_names}:
        return None
    if not names:
        return zip(parts, old_parts, strict=True)
    old = dict(zip(old_names, old_parts, strict=True))
    return [(it, old[name]) for name, it in zip(names, parts, strict=True) if name not in _IGNORED]
