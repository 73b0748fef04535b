"""Interpret *type labels*, the texts that name an argument's types, such as `"slow"` or `int{"ge":0}`."""

import json
import operator
import re
from collections.abc import Callable, Sized
from typing import Any, Final

_INTEGER: Final = re.compile(r"-?\d+")
_BOUNDS: Final[dict[str, Callable[[Any, Any], bool]]] = {
    "gt": operator.gt,
    "ge": operator.ge,
    "lt": operator.lt,
    "le": operator.le,
}
_LENGTHS: Final = {"min_length": operator.ge, "max_length": operator.le}
#: The constraints that an encoded value shows to be met or not.
_CHECKED: Final = frozenset((*_BOUNDS, *_LENGTHS, "multiple_of", "pattern"))
_WITH_LIMITS: Final = ("int", "float", "str", "bytes", "array", "set", "map")


def kind_of(label: str) -> str:
    """Return the bare type name in a label: `int` for `int{"ge":0}`."""
    return label.partition("{")[0].partition(" ")[0]


def kind_of_constant(label: str) -> str:
    """Return "str" or "int" if a label is a constant of that type, such as `"slow"`, and otherwise ""."""
    if label.startswith('"'):
        return "str"
    return "int" if _INTEGER.fullmatch(label) else ""


def limits_of(label: str) -> dict[str, Any]:
    """Return the constraints in a label, such as ``ge`` or ``max_length``, as `msgspec.Meta` names them."""
    kind, brace, rest = label.partition("{")
    limits: dict[str, Any] = json.loads(brace + rest) if brace and kind in _WITH_LIMITS else {}
    return {name: limit for name, limit in limits.items() if name in _CHECKED}


def is_within_limits(label: str, value: Any) -> bool:
    """Return True if a value meets the constraints in a label. The caller has checked its type."""
    return all(_meets(value, name, limit) for name, limit in limits_of(label).items())


def _meets(value: Any, name: str, limit: Any) -> bool:
    if name in _LENGTHS:
        return isinstance(value, Sized) and _LENGTHS[name](len(value), limit)
    if name == "pattern":
        return re.search(limit, value) is not None
    return bool(value % limit == 0) if name == "multiple_of" else _BOUNDS[name](value, limit)


def covers(wide: str, narrow: str) -> bool:
    """Return True if the label ``wide`` allows every value that ``narrow`` allows."""
    if wide == narrow:
        return True
    if kind := kind_of_constant(narrow):
        return kind == kind_of(wide) and is_within_limits(wide, json.loads(narrow))
    if kind_of(wide) != kind_of(narrow) or kind_of(wide) not in _WITH_LIMITS:
        return False
    given = limits_of(narrow).items()
    return all(any(_implies(*each, *limit) for each in given) for limit in limits_of(wide).items())


def _implies(given: str, value: Any, name: str, limit: Any) -> bool:
    if (given, value) == (name, limit):
        return True
    if given in _BOUNDS and name in _BOUNDS and given[0] == name[0]:  # on the same side
        return _meets(value, name, limit)
    if given != name or name == "pattern":
        return False
    return _LENGTHS[name](value, limit) if name in _LENGTHS else _meets(value, name, limit)
