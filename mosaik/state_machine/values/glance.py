"""`Glance`: shallow copies of the objects in small values, which later show whether those have changed.

For values that come one at a time, this is several times as fast as a `ChangeDetector`. But it compares by
equality, so it overlooks the replacement of a part by an equal one. That is enough to report a mistake, but
not to let another call use the value.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from functools import lru_cache
from gc import get_referents
from typing import Any, Final

from mosaik.encoding.wire_type import allows_extra
from mosaik.state_machine.values.change_detector import CONSTANT_CLASSES, is_constant
from mosaik.state_machine.values.shapes import shape_of

_ATTRIBUTES, _SLOTS, _DICT, _MAPPING, _ITEMS, _TUPLE, _OTHER = range(7)
#: This also ends a cycle.
_MAX_OBJECTS: Final = 256


@lru_cache(maxsize=1024)
def _kind_of(cls: Any) -> int:
    if cls is dict:
        return _DICT
    if cls in (OrderedDict, defaultdict, Counter):
        return _MAPPING
    if cls in (list, set, deque):
        return _ITEMS
    if (shape := shape_of(cls)) is None or not (shape.is_object or issubclass(cls, tuple)):
        return _OTHER
    if not shape.is_object:
        return _TUPLE
    if shape.keeps_fields_in_dict() and not allows_extra(cls):
        return _ATTRIBUTES
    return _OTHER if cls.__dictoffset__ or not shape.shows_referents() else _SLOTS


class Glance(list[Any]):
    """Some containers and instance dicts, each followed by its copy. A record with slots has a `_Slots`."""

    __slots__ = ()

    def add_flat(self, record: Any) -> bool:
        """Do what `add` does, for a record that has only atoms."""
        if _kind_of(record.__class__) != _ATTRIBUTES:
            return self.add(record)
        self += (state := record.__dict__), state.copy()
        return True

    def add(self, value: Any) -> bool:
        """Copy the objects in a value. Return False, and add nothing, if it is large or has unusual ones."""
        pending, start = [value], len(self)
        for each in pending:
            kind = _kind_of(each.__class__)
            if kind == _ATTRIBUTES:
                self += (state := each.__dict__), state.copy()
                parts = state.values()
            elif kind == _SLOTS:
                self += _Slots((each,)), (parts := get_referents(each))
            elif kind == _DICT:
                self += each, each.copy()
                parts = get_referents(each)  # It leaves out the keys if all are texts.
            elif kind <= _ITEMS:
                self += each, each.copy()
                parts = each if kind == _ITEMS else [*each, *each.values()]
            elif kind == _TUPLE:
                parts = each
            elif is_constant(each, True):
                continue
            else:
                break
            for part in parts:
                if type(part) not in CONSTANT_CLASSES:
                    pending.append(part)  # noqa: PERF401 - a comprehension is slower for so few
            if len(pending) > _MAX_OBJECTS:
                break
        else:
            return True
        del self[start:]
        return False

    def looks_unchanged(self) -> bool:
        """Return True if each object still equals its copy."""
        try:
            return self[::2] == self[1::2]
        except Exception:  # noqa: BLE001 - a new part may raise anything in `__eq__`
            return False


class _Slots(tuple[Any]):
    """Holds one record, and equals the list of that record's referents."""

    __slots__ = ()
    __hash__ = object.__hash__

    def __eq__(self, other: object) -> bool:
        return get_referents(self[0]) == other
