"""How code of an older version reads the results and events of a newer one.

A result names its classes, so its reader finds the enum members and classes that it lacks by itself. A
member of a `Literal` is a plain value, which only the declared type shows to be new: `mark_literals`. An
event names no classes at all. `decode_event` leaves it to msgspec, and takes apart only what that refuses.
"""

from collections import abc
from collections.abc import Sequence
from dataclasses import dataclass
from enum import EnumType
from operator import is_
from typing import Any, Literal, get_args, get_origin

import msgspec

from mosaik.encoding.annotations import (
    annotations_within,
    bare_type,
    bound_fields,
    class_in,
    union_members,
)
from mosaik.encoding.canonical import split_encoded
from mosaik.encoding.codec import Codec
from mosaik.encoding.conversion import enum_values
from mosaik.encoding.records import build_model, build_object, is_model, is_record
from mosaik.encoding.renaming import stored_key
from mosaik.encoding.type_info import Record, cached_by_type, is_positional, type_info
from mosaik.encoding.wire_type import allows_extra, extended, extra_type
from mosaik.errors import CodecError
from mosaik.primitives.ids import Digest
from mosaik.state_machine.values.shapes import ATOMS, shape_of


@dataclass(frozen=True)
class Unknown:
    """In a result or an event, a value that only a newer version of the machine declares.

    It takes the place of a new member of an enum or a `Literal`, or of an instance of a new class. A
    command cannot hold it.

    Attributes:
        type_name: The name of the enum or class, or the tag of a struct in an event. Empty for a `Literal`.
        value: The member's value, or a dict of the instance's fields.
    """

    type_name: str
    value: Any

    def __hash__(self) -> int:
        return hash(repr(self))  # It may be a key, although its value is a dict.


def _part_types(of: Any, names: Sequence[Any], count: int) -> list[Any]:
    """Return the types of a value's parts. Those of a mapping are its keys, followed by its values."""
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
    """Return a hash of the literals within a type. A reader with the same one needs no `mark_literals`."""
    found = [
        (path, get_args(it)) for path, it in annotations_within(of) if get_origin(it) is Literal
    ]
    return bytes(Digest.hash(repr(found).encode()))


def mark_literals(value: Any, of: Any, done: dict[int, Any]) -> Any:
    """Return a result with an `Unknown` for each value that the `Literal` in its place lacks.

    `done` has the objects that were visited, by `id`, because a result may contain itself.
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
                marked = [mark_literals(*each, done) for each in zip(parts, types, strict=False)]
                if not all(map(is_, marked, parts)):
                    empty = shape.new() if shape.is_mutable else None
                    done[id(value)] = shape.build(empty, names, marked)
                break
    return done.get(id(value), value)


def decode_event(encoded: Any, of: Any) -> Any:
    """Decode the value of an event. Raise `CodecError` unless it has this type or a later form of it."""
    try:
        return Codec[Any](extended(of), limit=len(encoded)).decode(encoded)
    except CodecError as error:
        try:
            return _decode_newer(encoded, [*map(bare_type, union_members(bare_type(of)))])
        except (CodecError, msgspec.MsgspecError, RecursionError, TypeError, ValueError):
            raise error from error.__cause__


def _decode_newer(encoded: Any, members: list[Any]) -> Any:
    is_map, items = split_encoded(encoded)
    unknown = None
    for member in members:
        cls = class_in(member)
        if items is None:
            value = msgspec.msgpack.decode(encoded)
            is_enum = isinstance(member, EnumType)
            known = [it.value for it in cls] if is_enum else get_args(member)
            if (is_enum or cls is Literal) and type(value) in map(type, known):
                return Unknown(cls.__name__ if is_enum else "", value)
        elif is_record(cls):
            info = type_info(extended(member))
            if isinstance(info, Record) and is_positional(info) != is_map:
                if not isinstance(value := _decode_record(member, info, items), Unknown):
                    return value
                unknown = value
        elif get_args(member) and isinstance(cls, type) and issubclass(cls, abc.Mapping) == is_map:
            parts = [*items[::2], *items[1::2]] if is_map else items
            parts = [*map(decode_event, parts, _part_types(member, (), len(parts)))]
            if is_map:
                return dict(zip(parts[: len(parts) // 2], parts[len(parts) // 2 :], strict=True))
            container: Any = cls if cls in (tuple, set, frozenset) else list
            return container(parts)
    if unknown is None:
        raise ValueError("no member of the type has this form")
    return unknown


def _decode_record(of: Any, info: Record, items: list[Any]) -> Any:
    """Decode a record without the fields that its class lacks, or an `Unknown` if it has another tag."""
    cls, decode = class_in(of), msgspec.msgpack.decode
    tag_field: Any = getattr(info, "tag_field", None)
    if is_positional(info):
        keys = [*([tag_field] if tag_field else []), *(stored_key(info, it) for it in info.fields)]
        given = dict(zip(keys, items, strict=False))
    else:
        given = dict(zip(map(decode, items[::2]), items[1::2], strict=True))
    if tag_field in given and (tag := decode(given.pop(tag_field))) != getattr(info, "tag", None):
        return Unknown(str(tag), {name: decode(each) for name, each in given.items()})
    encoded = {it.name: given.get(stored_key(info, it)) for it in info.fields}
    values: dict[str, Any] = {}
    for field in bound_fields(of):
        if encoded[field.name] is not None:
            values[field.name] = decode_event(encoded[field.name], field.annotation)
        elif field.name in getattr(cls, "__required_keys__", encoded):
            values[field.name] = field.fixed_default()
    if issubclass(cls, msgspec.Struct | tuple | dict):
        return class_in(of)(**values)
    if not is_model(cls):
        return build_object(cls, values)
    extra = None
    if allows_extra(cls):  # An event has them beside the declared fields.
        of_extra = get_args(extra_type(cls))[1]
        known = {it.stored_name for it in bound_fields(of)}
        extra = {key: decode_event(it, of_extra) for key, it in given.items() if key not in known}
    if cls.model_config.get("use_enum_values"):
        values = enum_values(values)
    return build_model(cls, values, {*values}, extra)
