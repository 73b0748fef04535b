"""Copy a `StateMachine`'s result for a caller in the same process, and share whatever cannot change."""

from collections.abc import Callable, Collection
from functools import lru_cache
from typing import Any

import msgspec
from msgspec.structs import astuple

from mosaik.errors import ERROR_RESULTS, CodecError
from mosaik.state_machine.values.copying import copy_value, detach
from mosaik.state_machine.values.shapes import ATOMS, UnsupportedValue, shape_of


def copy_result(result: Any) -> Any:
    """Return a result or a rejection that shares nothing mutable with ``result``.

    An immutable result is returned itself. Raise `CodecError` for one that cannot be copied.
    """
    cls: Any = result.__class__
    try:
        try:
            if (split := _splitter(cls)) is not None:
                if ATOMS.issuperset(map(type, parts := split(result))) or _are_immutable(parts):
                    return result
            elif cls is list or cls is set:
                if _are_immutable(result):
                    return result.copy()
            elif cls is dict and _are_immutable(result) and _are_immutable(result.values()):
                return result.copy()
        except UnsupportedValue, AttributeError:
            pass  # An object has an attribute too many or too few. The general copy handles that.
        return detach(result) if isinstance(result, ERROR_RESULTS) else copy_value(result)
    except Exception as error:  # `deepcopy` runs the application's code.
        raise CodecError(
            f"the result, of the class {cls.__name__}, cannot be copied for its caller: {error}. "
            "Return plain data, such as a list or a struct"
        ) from error


def _are_immutable(values: Collection[Any]) -> bool:
    """Return True if nothing in these values can change, at any depth."""
    pending = [values]
    #: The parts that were split, by their ids. A frozen object may be shared, or even contain itself.
    seen: dict[int, Any] = {}
    for parts in pending:
        if ATOMS.issuperset(map(type, parts)):
            continue
        for part in parts:
            if (cls := part.__class__) in ATOMS:
                continue
            if (split := _splitter(cls)) is None:
                return False
            if split is not _no_parts and id(part) not in seen:
                seen[id(part)] = part
                pending.append(split(part))
    return True


def _no_parts(_: object) -> tuple[()]:
    return ()


@lru_cache(maxsize=1024)
def _splitter(cls: Any) -> Callable[[Any], Collection[Any]] | None:
    """Return the function that lists the parts of an instance, or None if the instance itself can change."""
    if cls in ATOMS:
        return _no_parts
    shape = shape_of(cls)
    if shape is None or shape.is_mutable or shape.may_change:
        return None
    if shape.is_scalar:
        return _no_parts
    if issubclass(cls, tuple | frozenset):
        return None if cls.__dictoffset__ else tuple
    if issubclass(cls, msgspec.Struct) and not cls.__dictoffset__:
        return astuple
    return lambda value: shape.split(value)[1]
