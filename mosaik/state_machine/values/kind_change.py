"""Read a saved object whose class has changed its kind, such as from a dataclass to a Pydantic model.

Theory of operation
-------------------
A record is its name and its fields, but its saved parts also show which kind of class wrote it. A Pydantic
model adds three parts of its own, and an instance may have attributes that are not fields.

`convert` translates through the simplest kind, which has one part for each attribute. A model's extra fields
and private attributes become attributes, and become what they were when a model reads them again. Only
`model_fields_set` has no counterpart, so a model counts every saved field as set.

An attribute for which the reading class has no room is never dropped: the read fails. The schema says
whether a class has room, so the leader checks the rows before a class loses it.
"""

# This module inspects arbitrary classes, whose members no type checker knows.
# pyright: reportUnknownArgumentType=false, reportUnknownMemberType=false, reportUnknownVariableType=false

from functools import lru_cache
from inspect import getattr_static
from types import MemberDescriptorType
from typing import Any

from msgspec import NODEFAULT

from mosaik.encoding.records import fields_of, is_model
from mosaik.encoding.wire_type import allows_extra
from mosaik.state_machine.values.shapes import (
    ATOMS,
    EXTRA,
    FIELDS_SET,
    PRIVATE,
    Names,
    Shape,
    Split,
    UnsupportedValue,
    shape_of,
)


def is_foreign(shape: Shape, names: Names) -> bool:
    """Return True if saved attributes with these `names` come from another kind of class, and need `convert`.

    An example is a value that was saved as a dataclass, and whose class is now a Pydantic model.
    """
    if is_model(shape.cls):
        return FIELDS_SET not in names or (EXTRA in names) == shape.cls.__pydantic_root_model__
    return FIELDS_SET in names or not all(map(shape.holds, names))


def convert(shape: Shape, saved: dict[str, Any], *, may_drop: bool) -> dict[str, Any]:
    """Convert an object's saved attributes to those that its class expects, now that it is of another kind.

    Raise `UnsupportedValue` for a saved attribute that the class cannot hold, unless `may_drop` is set.
    """
    cls = shape.cls
    parts = {name: it for name, it in saved.items() if name not in (FIELDS_SET, EXTRA, PRIVATE)}
    for name, part in (*(saved.get(EXTRA) or {}).items(), *(saved.get(PRIVATE) or {}).items()):
        if parts.setdefault(name, part) is not part and not may_drop:
            raise UnsupportedValue(
                f"a {cls.__name__} was saved with two values for {name[:100]!r}, of which one is an "
                "extra field. Restore the model, and remove that one in migrate()"
            )
    if is_model(cls):
        return _as_model(cls, parts, saved.get(FIELDS_SET))
    for name in () if may_drop else parts:
        if not shape.holds(name):
            raise UnsupportedValue(_describe_no_room(cls, name))
    return {name: part for name, part in parts.items() if shape.holds(name)}


def _as_model(cls: Any, parts: dict[str, Any], fields_set: Names | None) -> dict[str, Any]:
    private = {name: parts.pop(name) for name in cls.__private_attributes__ if name in parts}
    others = [name for name in parts if name not in cls.model_fields and name[:1] != "_"]
    extra = {name: parts.pop(name) for name in others} if allows_extra(cls) else None
    if fields_set is None:
        fields_set = (
            *(it.stored_name for it in fields_of(cls) if it.name in parts),
            *(extra or ()),
        )
    parts[FIELDS_SET] = fields_set
    if not cls.__pydantic_root_model__:
        parts[EXTRA] = extra
    if private or not cls.__pydantic_root_model__:
        parts[PRIVATE] = private or None
    return parts


def in_field_order(shape: Shape, parts: dict[str, Any]) -> Split:
    """Return the names and the values of an object's attributes, in the order of its class's fields."""
    order = dict.fromkeys([*(each.name for each in fields_of(shape.cls)), *parts])
    names = tuple(name for name in order if name in parts)
    return names, [parts[name] for name in names]


def is_left_to_class(cls: Any, name: str) -> bool:
    """Return True if a field is a descriptor, or has a class-level default that cannot be saved."""
    found = getattr_static(cls, name, None)
    if type(found) in ATOMS or isinstance(found, MemberDescriptorType) or issubclass(cls, tuple):
        return False
    return hasattr(type(found), "__get__") or shape_of(found.__class__) is None


@lru_cache(maxsize=1024)
def class_defaults(cls: Any) -> dict[str, Any]:
    """Return the class-level defaults that an instance shows for the fields that it does not store.

    A dataclass leaves the default of a field with `init=False` on the class, and msgspec does so
    for a field that it did not decode.
    """
    names = (it.name for it in fields_of(cls) if not is_left_to_class(cls, it.name))
    found = {name: getattr_static(cls, name, NODEFAULT) for name in names}
    return {
        name: default
        for name, default in found.items()
        if default is not NODEFAULT and not hasattr(type(default), "__get__")
    }


def _describe_no_room(cls: Any, name: str) -> str:
    return (
        f"{cls.__name__} has no room for the attribute {name[:100]!r}, with which it was stored. "
        "Declare that as a field with a default, or use a model or a class without slots"
    )
