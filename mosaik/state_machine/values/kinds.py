"""List the kinds of values that each part of a type allows, and search a value for given kinds."""

# This module inspects arbitrary classes, whose members no type checker knows.
# pyright: reportUnknownArgumentType=false, reportUnknownMemberType=false, reportUnknownVariableType=false

from collections import abc
from collections.abc import Collection, Iterable, Iterator, Mapping
from enum import Enum
from functools import lru_cache
from typing import Any, Literal, NamedTuple, get_args

from mosaik.encoding.annotations import bare_type, class_in, parts_of, union_members
from mosaik.encoding.records import fields_of, is_model, is_record
from mosaik.encoding.wire_type import validated_class
from mosaik.state_machine.values.classes import classes_within, name_of
from mosaik.state_machine.values.shapes import ATOMS


class _Member(NamedTuple):
    """A class that is allowed at `path`. The paths of its parts start with `own`."""

    path: str
    cls: Any
    own: str


def kinds_within(of: Any, path: str) -> Iterable[tuple[str, str]]:
    """Yield the path and kind of each part of a type. Records and enums may be renamed, so none is named."""
    return ((at, _kind(it.cls)) for at, each in _members_by_path(of, path).items() for it in each)


def _members_within(of: Any, path: str, seen: set[Any], owns: dict[Any, str]) -> Iterator[_Member]:
    members = [*map(bare_type, union_members(of))]
    records = sum(is_record(class_in(each)) for each in members)
    for member in members:
        cls = validated_class(member) or class_in(member)
        if cls is Literal:
            yield from (_Member(path, it.__class__, path) for it in get_args(member))
        elif (key := cls if is_record(cls) else repr(member)) in seen:  # types can be recursive
            yield _Member(path, cls, owns.get(key, path))
        else:
            seen.add(key)
            owns[key] = own = f"{path}({name_of(cls)})" if is_record(cls) and records > 1 else path
            yield _Member(path, cls, own)
            for at, inner in parts_of(member, own):
                yield from _members_within(inner, at, seen, owns)
            seen.discard(repr(member))  # A record is described only once, which bounds the size.


def find_kind(value: Any, of: Any, path: str, kinds: Mapping[str, Collection[str]]) -> str:
    """Describe the first part of a value whose kind is in `kinds` under its path, or return "".

    The paths are those of `kinds_within`, which has the fields of a record class only where it first occurs.
    """
    members = _members_by_path(of, path)
    pending = [(path, value)]
    seen: set[tuple[str, int]] = set()
    while pending:
        at, part = pending.pop()
        if at not in members or (at, id(part)) in seen:
            continue
        matching = _matching(members[at], part.__class__)
        kind = _kind(matching[0].cls if matching else part.__class__)
        if kind in kinds.get(at, ()):
            return f"{'None' if part is None else part.__class__.__name__} in {at}"
        if type(part) not in ATOMS:
            seen.add((at, id(part)))
            pending += [it for each in matching for it in _parts(part, each, members)][::-1]
    return ""


def recorded_paths(
    of: Any,
    path: str,
    recorded: Collection[str],
    known: Mapping[Any, tuple[str, Collection[str]]],
) -> Iterator[tuple[str, str]]:
    """Pair the `recorded` paths of an earlier type with the paths that the same parts have in `of`.

    They differ once a record class joins or leaves a union, or first occurs elsewhere. `known` has the
    earlier name and fields of each class.
    """
    members = _members_by_path(of, path)
    pending = [(path, path)]
    seen: set[tuple[str, str]] = set()
    while pending:
        old, new = pair = pending.pop()
        if old not in recorded or new not in members or pair in seen:
            continue
        seen.add(pair)
        yield pair
        candidates: list[tuple[int, _Member]] = []
        for member in members[new]:
            cls = member.cls
            if not is_record(cls):
                steps = ["[key]", "[value]", "[item]"]
                while old + (position := f"[{len(steps) - 3}]") in recorded:
                    steps.append(position)
                pending += [(old + step, member.own + step) for step in steps]
            # The paths of a generic class describe only its first arguments.
            elif not getattr(cls, "__parameters__", ()) and (cls in known or issubclass(cls, dict)):
                name, fields = known.get(cls, (name_of(cls), ()))
                pending += _field_paths(member, f"{old}({name})")
                if all(f"{old}.{each}" in recorded for each in fields):
                    shared = sum(it in recorded for it, _ in _field_paths(member, old))
                    candidates.append((shared, member))
        # The path of a sole class does not name it, so its fields must tell which one it was.
        most = max((shared for shared, _ in candidates), default=0)
        pending += [
            it for shared, each in candidates if shared == most for it in _field_paths(each, old)
        ]


def _field_paths(member: _Member, old: str) -> list[tuple[str, str]]:
    return [(f"{old}.{it.name}", f"{member.own}.{it.name}") for it in fields_of(member.cls)]


def is_member(value: Any, of: Any) -> bool:
    """Return True if a type allows the class of a value, whatever its parts are."""
    return bool(_matching(_members_by_path(of, "").get("", []), value.__class__))


def _members_by_path(of: Any, path: str) -> dict[str, list[_Member]]:
    try:
        # Unions are equal whatever their order, but that decides where a record is described.
        return _cached_members(of, path, repr(of))
    except TypeError:  # metadata in `Annotated` need not be hashable
        return _cached_members.__wrapped__(of, path, "")


@lru_cache(maxsize=1024)
def _cached_members(of: Any, path: str, _text: str) -> dict[str, list[_Member]]:
    members: dict[str, list[_Member]] = {}
    for each in _members_within(of, path, set(), {}):
        members.setdefault(each.path, []).append(each)
    return members


def _matching(members: list[_Member], cls: Any) -> list[_Member]:
    """Return the members of a union that stand most closely for the values of a class."""
    for base in (*cls.__mro__[:-1], *((float,) if cls is int else ())):
        if found := [each for each in members if base in _classes_of(each.cls)]:
            return found
    return [each for each in members if _kind(each.cls) == "Any"]


def _classes_of(declared: Any) -> tuple[Any, ...]:
    if is_model(declared):  # `Box(...)` may stand for a `Box[int]`.
        return declared, declared.__pydantic_generic_metadata__["origin"]
    return (dict if hasattr(declared, "__total__") else declared,)


def _parts(value: Any, member: _Member, paths: Collection[str]) -> Iterator[tuple[str, Any]]:
    """Yield the path and the value of each part that is directly within a value."""
    own = member.own
    if is_record(member.cls):
        for name in (each.name for each in fields_of(member.cls)):
            if name in value if isinstance(value, dict) else hasattr(value, name):
                yield (
                    f"{own}.{name}",
                    value[name] if isinstance(value, dict) else getattr(value, name),
                )
    elif isinstance(value, Mapping):
        for key, each in value.items():
            yield from ((f"{own}[key]", key), (f"{own}[value]", each))
    elif isinstance(value, Collection):
        if isinstance(value, tuple) and f"{own}[0]" in paths:
            yield from ((f"{own}[{number}]", each) for number, each in enumerate(value))
        if f"{own}[item]" in paths:
            yield from ((f"{own}[item]", each) for each in value)


def numbers_within(of: Any) -> Iterable[tuple[str, str]]:
    """Yield "@Enum.MEMBER" and the number of each member. `auto()` changes them when one is inserted."""
    for _, _, cls in classes_within(of):
        for name, member in cls.__members__.items() if issubclass(cls, Enum) else ():
            if type(member.value) is int:
                yield f"@{name_of(cls)}.{name}", str(member.value)


def key_bases(of: Any, name: str) -> Iterable[tuple[str, str]]:
    """Yield the path and the base of each enum in an attribute's keys. It decides where their rows are."""
    for member in map(bare_type, union_members(bare_type(of))):
        container = class_in(member)
        is_keyed = isinstance(container, type) and issubclass(container, abc.Mapping | abc.Set)
        for key in get_args(member)[:1] if is_keyed else ():
            for path, _, cls in classes_within(key):
                if issubclass(cls, Enum):
                    base = next((it for it in cls.__mro__ if it in ATOMS or it is tuple), Enum)
                    yield f"{name}[key]{path}.__base__", base.__name__


def _kind(cls: Any) -> str:
    if not isinstance(cls, type) or cls is object or cls.__module__ == abc.__name__:
        return "Any"
    if is_record(cls):
        return "dict" if issubclass(cls, dict) else "record"
    return "enum" if issubclass(cls, Enum) else cls.__name__
