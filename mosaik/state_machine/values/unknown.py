"""How code of an older version reads the results and events of a newer one.

A value names its classes, so its reader finds the enum members and classes that it lacks by itself. A
member of a `Literal` is a plain value, which only the declared type shows to be new:
`replace_unknown_literals`.
"""

from collections import abc
from collections.abc import Sequence
from dataclasses import dataclass
from operator import is_
from typing import Any, Literal, get_args, get_origin

from mosaik.encoding.annotations import (
    annotations_within,
    bare_type,
    bound_fields,
    class_in,
    union_members,
)
from mosaik.encoding.records import is_record
from mosaik.encoding.stable_text import stable_repr
from mosaik.encoding.type_info import cached_by_type
from mosaik.primitives.ids import Digest
from mosaik.state_machine.values.shapes import ATOMS, shape_of


@dataclass(frozen=True)
class Unknown:
    """In a result or an event, a value that only a newer version of the machine declares.

    It replaces a new member of an enum or a `Literal`, or an instance of a new class, which this
    code lacks. A command cannot take it as an argument.

    Attributes:
        type_name: The name of the enum or class. Empty for a `Literal`.
        value: The member's value, or a dict of the instance's fields.
    """

    type_name: str
    value: Any
    #: Outputs mask a dict in this field.
    __undescribed__ = "value"

    def __hash__(self) -> int:
        return hash(repr(self))  # It may be a key, although its value is a dict.


def _part_types(of: Any, names: Sequence[Any], count: int) -> list[Any]:
    """Return the declared type of each field or item of a value of the type `of`.

    For a mapping, the types of all its keys come first, and then those of its values.
    """
    cls, arguments = class_in(of), get_args(of) or (Any,)
    if is_record(cls):
        fields = {each.name: each.annotation for each in bound_fields(of)}
        return [fields.get(name, Any) for name in names]
    if issubclass(cls, abc.Mapping):
        return [arguments[0]] * (count // 2) + [(*arguments, Any)[1]] * (count - count // 2)
    is_fixed = cls is tuple and ... not in arguments
    return [*arguments, *[Any] * count][:count] if is_fixed else [arguments[0]] * count


@cached_by_type
def literals_digest(of: Any) -> bytes:
    """Return a hash of the `Literal` values that a type allows.

    If a client's hash equals the member's, no result has a new literal, so the client can skip
    `replace_unknown_literals`.
    """
    found = [
        (path, get_args(it)) for path, it in annotations_within(of) if get_origin(it) is Literal
    ]
    return bytes(Digest.hash(stable_repr(found).encode()))


def replace_unknown_literals(value: Any, of: Any, done: dict[int, Any]) -> Any:
    """Return a result with `Unknown` in place of each value that its declared `Literal` type does not allow.

    Such a value comes from a newer version of the machine. `done` has the objects that were visited, by `id`,
    because a result may contain itself.
    """
    if not any(get_origin(part) is Literal for _, part in annotations_within(of)):
        return value
    members, cls = [*map(bare_type, union_members(bare_type(of)))], value.__class__
    if cls in ATOMS:
        known = [it for each in members if get_origin(each) is Literal for it in get_args(each)]
        is_open = value is None or not {cls, Any, object}.isdisjoint(members)
        is_open = is_open or (cls is int and float in members)
        return value if is_open or not known or value in known else Unknown("", value)
    if id(value) not in done and (shape := shape_of(cls)) is not None:
        done[id(value)] = value
        for member in members:
            declared = dict if hasattr(class_in(member), "__total__") else class_in(member)
            if isinstance(declared, type) and issubclass(cls, declared):
                names, parts = shape.split(value)
                if declared is not class_in(member):  # a typed dict
                    names = (*[""] * len(value), *value)
                types = _part_types(member, names, len(parts))
                replaced = [
                    replace_unknown_literals(*each, done)
                    for each in zip(parts, types, strict=False)
                ]
                if not all(map(is_, replaced, parts, strict=False)):
                    empty = shape.new() if shape.is_mutable else None
                    done[id(value)] = shape.build(empty, names, replaced)
                break
    return done.get(id(value), value)
