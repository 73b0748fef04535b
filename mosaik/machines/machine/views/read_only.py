"""Read-only copies of state, so that a write which would be lost raises an error.

Each container is an instance of a subclass of the real one, so that code in C can read it. Like a view, it
reports the real `__class__`. Whatever is derived from it, such as a copy, is a real container.

For a test, the records are made read-only in the same way. In a group they are ordinary copies, which a
program may change and then pass to a command.
"""

import copy
import types
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import Any, Final

from mosaik.encoding.records import CACHED_HASH, caches_hash
from mosaik.errors import ConfigError
from mosaik.state_machine.values.copying import copy_value
from mosaik.state_machine.values.object_state import states_within
from mosaik.state_machine.values.sets import StableFrozenSet, StableSet
from mosaik.state_machine.values.shapes import STANDARD, Names, Shape, shape_of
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

_STRUCT_METHODS: Final = ("__eq__", "__ne__", "__lt__", "__le__", "__gt__", "__ge__")


def read_only_copy(value: Any, refusal: Callable[[], Exception], *, records: bool = False) -> Any:
    """Return a deep copy. A write to any container in it raises what `refusal` returns.

    With `records`, a write to a field of any record in it raises `ConfigError`.
    """
    shapes: dict[type, Shape] = {cls: _ReadOnly(cls, refusal) for cls in _SUBCLASSES}
    shapes[StableSet] = shapes[set]
    shapes[StableFrozenSet] = STANDARD["frozenset"]
    if records:
        value = copy_value(value)  # It may be a view, which `states_within` cannot enter.
        found = {state.shape for state in states_within(value, {}, None)}
        shapes |= {
            it.cls: _ReadOnlyRecord(it) for it in found if it and it.is_object and it.is_mutable
        }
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


class _ReadOnlyRecord(Shape):
    """Tells `copy_value` how to build a read-only record. Its real shape fills it, without assignments."""

    is_mutable = True

    def __init__(self, real: Shape) -> None:
        super().__init__(real.cls)
        self._real = real

    def new(self) -> Any:
        subclass = _record_subclass(self.cls)
        if not hasattr(self.cls, "__struct_fields__"):
            empty = object.__new__(subclass)
            if caches_hash(self.cls):
                object.__setattr__(empty, CACHED_HASH, None)
            return empty
        return subclass(**{name: [] for name in self.cls.__struct_fields__})

    def build(self, empty: Any, names: Names, parts: Sequence[Any]) -> Any:
        return self._real.build(empty, names, parts)


class _Unregistered:
    """Hides a subclass from the `__init_subclass__` of the application's class."""

    __slots__ = ()

    def __init_subclass__(cls) -> None:
        pass


@lru_cache(maxsize=1024)
def _record_subclass(cls: Any) -> Any:
    shape = shape_of(cls)
    assert shape is not None

    def refuse(_record: Any, name: str, *_: object) -> None:
        raise ConfigError(
            f"this {cls.__name__} is replicated, so only a command can change its {name}. Build one on "
            "the class, and pass it to execute(). For a value of your own, take a copy.deepcopy()"
        )

    def real(value: Any) -> Any:
        return shape.build(shape.new(), *shape.split(value)) if type(value) is subclass else value

    def shallow_copy(record: Any) -> Any:
        return copy.copy(real(record))

    def deep_copy(record: Any, memo: dict[int, Any] | None = None) -> Any:
        return copy.deepcopy(copy_value(record), memo)

    def reduce(record: Any, protocol: int) -> Any:
        return real(record).__reduce_ex__(max(protocol, 2))

    def on_real(name: str) -> Callable[..., Any]:
        return lambda *args, **kwargs: getattr(cls, name)(*map(real, args), **kwargs)

    body: dict[str, Any] = {
        "__module__": cls.__module__,
        "__qualname__": cls.__qualname__,
        "__class__": property(lambda _: cls),
        "__setattr__": refuse,
        "__delattr__": refuse,
        "__copy__": shallow_copy,
        "__deepcopy__": deep_copy,
        "__reduce_ex__": reduce,
    }
    bases = _Unregistered, cls
    if hasattr(cls, "__struct_fields__"):
        # msgspec ignores `__class__`, and only its own metaclass and constructor can create a struct.
        body |= {name: on_real(name) for name in _STRUCT_METHODS}
        body["__post_init__"] = object.__init__  # It does nothing.
        subclass: Any = types.new_class(cls.__name__, bases, {}, lambda it: it.update(body))
    else:
        body |= {"__slots__": (), "__new__": partial(_create_real, cls)}
        # This skips the work of a metaclass, such as Pydantic's. The subclass inherits its results.
        create: Any = type.__new__
        subclass = create(cls.__class__, cls.__name__, bases, body)
    return subclass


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
    if cls is Table:
        del body["__repr__"]  # `copy_value` would not keep the order of an index.
    return type(cls.__name__, (cls,), body)


_SUBCLASSES: Final[dict[type, type]] = {
    cls: _subclass(cls)
    for cls in (list, bytearray, deque, set, dict, OrderedDict, defaultdict, Counter, Table)
}
