"""The values of a `Flag` with a negative member, such as ``ALL = ~0``.

Python 3.14 gives that member the value -1. Python 3.15 masks it to the bits of the members that are not
negative. Schemas and group ids have the masked value on both versions.
"""

from collections.abc import Callable, Iterable
from contextvars import ContextVar
from enum import Enum, Flag
from functools import reduce
from typing import Annotated, Any, Final

_UNMASKED: Final = "mosaik.unmasked"
_is_decoding: Final = ContextVar("mosaik.is_decoding", default=False)


def unmasked(of: Any) -> Any:
    """Mark a type so that its flags are described and encoded with the values of the running Python."""
    return Annotated[of, _UNMASKED]


def is_unmasked(of: Any) -> bool:
    """Return True for a result of `unmasked`."""
    return _UNMASKED in getattr(of, "__metadata__", ())


def masked(value: int, members: Iterable[Any]) -> int:
    """Return the value that Python 3.15 gives to a member of a flag whose members have these values."""
    if value >= 0:
        return value
    return value & reduce(int.__or__, (it for it in members if isinstance(it, int) and it > 0), 0)


def masked_in(cls: Any, value: Any) -> Any:
    """Return a value of the enum `cls`, masked if it is a negative value of a flag."""
    if type(value) is not int or value >= 0 or not issubclass(cls, Flag):
        return value
    return masked(value, (each.value for each in cls.__members__.values()))


def stable_value(member: Enum) -> Any:
    """Return the value of an enum's member, which is the same on every version of Python."""
    return masked_in(type(member), member.value)


def other_value(member: Any) -> int:
    """Return the value that a flag has on the other version of Python, if it was declared as negative."""
    value: int = member.value
    bits: int = masked_in(type(member), -1)
    return value & bits if value < 0 else value | ~bits


def negative_members(cls: Any) -> dict[int, Flag]:
    """Return the members of an enum that are negative flags, by their masked values. On 3.15 none is."""
    members: Iterable[Any] = cls.__members__.values()
    return {stable_value(it): it for it in members if stable_value(it) is not it.value}


def member_of(cls: Any, value: int) -> Any:
    """Return the one instance of a flag for a value, whether that is negative or masked.

    It is the first member with that masked value, as on Python 3.15.
    """
    value = masked_in(cls, value)
    found = next((it for it in cls.__members__.values() if stable_value(it) == value), None)
    return cls(value) if found is None else found


def accept_masked_values(cls: Any) -> None:
    """Let a flag return its negative members for their masked values, if it would refuse those values.

    An alias of the value would not do, because msgspec caches the values that a class had at its first use.
    """
    members, missing = negative_members(cls), cls._missing_

    def find(value: Any) -> Any:
        return members[value] if type(value) is int and value in members else missing(value)

    try:
        for value in members:
            cls(value)
    except ValueError:
        cls._missing_ = staticmethod(find)


def reading_negative(decode: Callable[[Any], Any], classes: Iterable[Any]) -> Callable[[Any], Any]:
    """Return a decoder that reads a negative value of these enums as the member with its masked value.

    If a flag's bits have a gap, Python 3.15 would refuse the value or fill the gap. msgspec asks the class,
    and so does the operator ``~``, which must not change. So the class answers differently only in a decoder.
    """
    flags = [cls for cls in classes if issubclass(cls, Flag) and _has_gap(masked_in(cls, -1))]
    if not flags:
        return decode
    for cls in flags:
        if "_mosaik_reads_negative" not in vars(cls):
            _find_negative_values(cls)

    def read(encoded: Any) -> Any:
        with _is_decoding.set(True):
            return decode(encoded)

    return read


def _has_gap(bits: int) -> bool:
    return bool(bits & (bits + 1))


def _find_negative_values(cls: Any) -> None:
    members = {stable_value(it): it for it in reversed(cls.__members__.values())}
    missing = cls._missing_

    def find(value: Any) -> Any:
        is_negative = _is_decoding.get() and type(value) is int and value < 0
        found = members.get(masked_in(cls, value)) if is_negative else None
        return missing(value) if found is None else found

    cls._missing_, cls._mosaik_reads_negative = staticmethod(find), True
