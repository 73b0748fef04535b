"""Decides whether one type allows all values of another."""

from collections.abc import Iterator
from typing import Final

from mosaik.machines.schema.model import (
    ANY,
    DICT_KINDS,
    VARIADIC_TUPLE,
    Alternative,
    Constant,
    Container,
    Reference,
    Type,
)

MAPPINGS: Final = frozenset((*DICT_KINDS, "Table", "frozendict"))
_SETS: Final = frozenset(("set", "StableSet"))
_FROZEN_SETS: Final = frozenset(("frozenset", "StableFrozenSet"))
_SEQUENCES: Final = frozenset(("list", "tuple", "deque"))
#: The stored classes that each kind of `Container` allows.
CONTAINERS: Final[dict[str, frozenset[str]]] = {
    **{name: frozenset((name,)) for name in MAPPINGS | _SEQUENCES},
    VARIADIC_TUPLE: frozenset(("tuple",)),
    "dict": frozenset(DICT_KINDS),
    "set": _SETS,
    "frozenset": _FROZEN_SETS,
    "Mapping": MAPPINGS,
    "MutableMapping": MAPPINGS - {"frozendict"},
    "Sequence": _SEQUENCES,
    "MutableSequence": _SEQUENCES - {"tuple"},
    "Set": _SETS | _FROZEN_SETS,
    "MutableSet": _SETS,
}


def uncovered(one: Type, other: Type) -> list[Alternative]:
    """Return the members of the union `one` that allow some value which the union `other` does not.

    Two classes count as the same if they have the same stored name, whatever their fields are.
    """
    return [each for each in one if not any(_covers(wide, each) for wide in other)]


def _covers(wide: Alternative, narrow: Alternative) -> bool:
    if wide in (ANY, narrow):
        return True
    if isinstance(narrow, Constant):
        return wide == narrow.of
    if isinstance(wide, Reference) and isinstance(narrow, Reference):
        return wide.name == narrow.name and _covers_all(wide.arguments, narrow.arguments)
    if not (isinstance(wide, Container) and isinstance(narrow, Container)):
        return False
    if not CONTAINERS[narrow.name] <= CONTAINERS[wide.name]:
        return False
    if wide.name == "tuple":
        return narrow.name == "tuple" and _covers_all(wide.arguments, narrow.arguments)
    repeats = len(narrow.arguments) if narrow.name == "tuple" else 1
    return _covers_all(wide.arguments * repeats, narrow.arguments)


def _covers_all(wide: tuple[Type, ...], narrow: tuple[Type, ...]) -> bool:
    return len(wide) == len(narrow) and not any(map(uncovered, narrow, wide, strict=False))


def steps_of(generic: Container | Reference) -> list[str]:
    """Return the path suffix of each type argument, such as `[key]` and `[value]` for a dict."""
    if isinstance(generic, Reference) or generic.name == "tuple":
        return [f"[{position}]" for position in range(len(generic.arguments))]
    return ["[key]", "[value]"] if len(generic.arguments) == 2 else ["[item]"]


def matching_positions(old: Type, new: Type, path: str = "") -> Iterator[tuple[str, Type, Type]]:
    """Walk two types in parallel, and yield each position's path with both types' union members there.

    If both types have the same container or generic class at a position, it is left out there, and
    its type arguments are yielded as positions of their own.
    """
    ours, theirs = _sole_generics(old), _sole_generics(new)
    shared = [(each, theirs[head]) for head, each in ours.items() if head in theirs]
    matched = {each for pair in shared for each in pair}
    yield (
        path,
        tuple(each for each in old if each not in matched),
        tuple(each for each in new if each not in matched),
    )
    for one, other in shared:
        for step, before, after in zip(steps_of(one), one.arguments, other.arguments, strict=True):
            yield from matching_positions(before, after, path + step)


def _sole_generics(union: Type) -> dict[object, Container | Reference]:
    found: dict[object, list[Container | Reference]] = {}
    for each in union:
        if isinstance(each, Container | Reference) and each.arguments:
            found.setdefault((type(each), each.name, len(each.arguments)), []).append(each)
    return {head: alike[0] for head, alike in found.items() if len(alike) == 1}
