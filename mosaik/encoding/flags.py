"""The values of a `Flag` with a negative member, such as ``ALL = ~0``.

Python 3.14 gives that member the value -1. Python 3.15 *masks* it: it keeps only the bits of the members that
are not negative. Schemas and group ids have the masked value on both versions.
"""

from collections.abc import Iterable
from enum import Enum, Flag
from functools import reduce
from operator import or_
from typing import Any


def masked(value: int, members: Iterable[Any]) -> int:
    """Return the value that Python 3.15 gives to a member of a flag whose members have these values."""
    if value >= 0:
        return value
    return value & reduce(or_, (it for it in members if isinstance(it, int) and it > 0), 0)


def masked_in(cls: Any, value: Any) -> Any:
    """Return a value of the enum `cls`, masked if it is a negative value of a flag."""
    if type(value) is not int or value >= 0 or not issubclass(cls, Flag):
        return value
    return masked(value, (each.value for each in cls.__members__.values()))


def stable_value(member: Enum) -> Any:
    """Return the value of an enum's member, which is the same on every version of Python."""
    return masked_in(type(member), member.value)
