"""Read-only copies of state, so that a write which would be lost raises an error.

Each container is an instance of a subclass of the real one, so that code in C can read it. Like a view, it
reports the real `__class__`. Whatever is derived from it, such as a copy, is a real container.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from mosaik.state_machine.values.copying import copy_value
from mosaik.state_machine.values.object_state import states_within
from mosaik.state_machine.values.sets import StableFrozenSet, StableSet
from mosaik.state_machine.values.shapes import STANDARD, Names, Shape
from mosaik.state_machine.values.table import Table

#: The methods by which any of the containers is modified.
_WRITES: Final = (
    *("__setitem__", "__delitem__", "__iadd__", "__isub__", "__imul__"),
    *("__iand__", "__ior__", "__ixor__", "add", "append", "appendleft", "clear"),
    *("delete_range", "difference_update", "discard", "extend", "extendleft", "insert"),
    "intersection_update",
    *("move_to_end", "pop", "popitem", "popleft", "remove", "reverse", "rotate", "setdefault"),
    *("resize", "sort", "subtract", "symmetric_difference_update", "take_bytes", "update"),
)


def read_only_copy(value: Any, refusal: Callable[[], Exception]) -> Any:
    """Return a deep copy. A write to any container in it raises what `refusal` returns."""
    shapes: dict[type, Shape] = {cls: _ReadOnly(cls, refusal) for cls in _SUBCLASSES}
    shapes[StableSet] = shapes[set]
    shapes[StableFrozenSet] = STANDARD["frozenset"]
    return copy_value(value, shapes)


def has_mutable_record(value: Any) -> bool:
    """Return True if a value contains a mutable object that `read_only_copy` cannot protect."""
    shapes = (state.shape for state in states_within(value, {}, None))
    return any(
        it is None or ((it.is_mutable or it.may_change) and it.cls not in (*_SUBCLASSES, StableSet))
        for it in shapes
    )


class _ReadOnly(Shape):
    """Tells `copy_value` how to build a read-only container: it is filled first, and then refuses writes."""

    is_mutable = True

    def __init__(self, cls: Any, refusal: Callable[[], Exception]) -> None:
        super().__init__(cls)
        self._refusal = refusal

    def new(self) -> Any:
        empty = self.cls.__new__(_SUBCLASSES[self.cls])
        empty._refusal = None
        empty.__init__()
        return empty

    def build(self, empty: Any, names: Names, parts: Sequence[Any]) -> Any:
        STANDARD[self.cls.__name__].build(empty, names, parts)
        empty._refusal = self._refusal
        return empty


def _guarded(write: Callable[..., Any]) -> Callable[..., Any]:
    def method(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        if self._refusal is not None:
            raise self._refusal()
        return write(self, *args, **kwargs)

    return method


def _real(container: Any) -> Any:
    shape = STANDARD[container.__class__.__name__]
    return shape.build(shape.new(), *shape.split(container))


def _missing(container: Any, key: Any) -> Any:
    """Return a read-only default for a key that a `defaultdict` lacks, without inserting the key."""
    if container.default_factory is None:
        raise KeyError(key)
    return read_only_copy(container.default_factory(), container._refusal)


def _create_real(cls: type, _subclass: type, /, *args: Any, **kwargs: Any) -> Any:
    return cls(*args, **kwargs)


def _reduce(container: Any, protocol: int) -> Any:
    return _real(container).__reduce_ex__(max(protocol, 2))


def _repr(container: Any) -> str:
    return repr(copy_value(container))


def _subclass(cls: type) -> type:
    body: dict[str, Any] = {
        "__slots__": ("_refusal",),
        "__class__": property(lambda _: cls),
        "__new__": partial(_create_real, cls),
        "__reduce_ex__": _reduce,
        "__repr__": _repr,
        **{name: _guarded(getattr(cls, name)) for name in _WRITES if hasattr(cls, name)},
    }
    if cls is defaultdict:
        body["__missing__"] = _missing
    return type(cls.__name__, (cls,), body)


_SUBCLASSES: Final[dict[type, type]] = {
    cls: _subclass(cls)
    for cls in (list, bytearray, deque, set, dict, OrderedDict, defaultdict, Counter, Table)
}
