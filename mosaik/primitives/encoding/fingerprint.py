"""A canonical description of how the values of a type are encoded.

Theory of operation
-------------------
The description enters group ids and is stored beside logs, so it must never change for an unchanged
encoding. It is built from `msgspec.inspect` and uses only this module's own vocabulary.

It contains what decides which bytes are accepted and what they mean: the kind of each value, the encoded
names of fields, tags, enum values, constraints, which fields are required, and the defaults that
``omit_defaults`` leaves out of the encoding. It omits everything else: class and module names, docstrings,
other defaults, the order of union members and of named fields, and the Python class that holds a value (a
dataclass or a struct, a list or a tuple).

A type is a graph, with cycles if it is recursive. Each node has a label and ordered children. Nodes that no
value can tell apart are merged (Moore's minimization of an automaton), so it does not matter whether a type
uses one class twice or two identical classes. The merged nodes are numbered breadth first from the root.
"""

from __future__ import annotations

import enum
import json
from collections.abc import Sequence
from typing import Any, Final

import msgspec
from msgspec import inspect

from mosaik.errors import CodecError
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.encoding.type_info import Record, class_of, is_any, members_of, type_info
from mosaik.primitives.ids import Digest

_KINDS: Final[dict[type[inspect.Type], str]] = {
    inspect.AnyType: "any",
    inspect.NoneType: "null",
    inspect.BoolType: "bool",
    inspect.IntType: "int",
    inspect.FloatType: "float",
    inspect.StrType: "str",
    inspect.BytesType: "bytes",
    inspect.ByteArrayType: "bytes",
    inspect.MemoryViewType: "bytes",
    inspect.DateTimeType: "datetime",
    inspect.DateType: "date",
    inspect.TimeType: "time",
    inspect.TimeDeltaType: "duration",
    inspect.UUIDType: "uuid",
    inspect.DecimalType: "decimal",
    inspect.ExtType: "ext",
    inspect.RawType: "raw",
    inspect.ListType: "array",
    inspect.VarTupleType: "array",
    inspect.SetType: "set",
    inspect.FrozenSetType: "set",
    inspect.DictType: "map",
    inspect.FrozenDictType: "map",
}
_CONSTRAINTS: Final = (
    "gt",
    "ge",
    "lt",
    "le",
    "multiple_of",
    "min_length",
    "max_length",
    "pattern",
    "tz",
)
#: A label and the types directly below it.
_Node = tuple[str, Sequence[inspect.Type]]


def describe_shape(of: Any) -> str:
    """Return a description that is equal for two types exactly if their values are encoded alike.

    It has one line per distinct part: a number, a label, and the numbers of the parts within it. Raise
    `TypeError` if the type cannot be encoded.
    """
    labels, children = _graph(type_info(of))
    classes = _numbered(labels)
    while True:
        keys = [
            (own, *(classes[c] for c in below))
            for own, below in zip(classes, children, strict=True)
        ]
        refined = _numbered(keys)
        if refined == classes:
            break
        classes = refined
    lines = {
        own: f"{own} {label} {[classes[child] for child in below]}"
        for own, label, below in zip(classes, labels, children, strict=True)
    }
    return "\n".join(lines.values())


def _numbered(keys: Sequence[object]) -> list[int]:
    """Number the keys in order of first appearance, giving equal keys the same number."""
    numbers: dict[object, int] = {}
    return [numbers.setdefault(key, len(numbers)) for key in keys]


def _graph(root: inspect.Type) -> tuple[list[str], list[list[int]]]:
    """Return the label and the children of every node, breadth first."""
    nodes, numbers = [root], {id(root): 0}
    labels: list[str] = []
    children: list[list[int]] = []
    for node in nodes:  # grows while it is read
        label, below = describe_node(node)
        for child in below:
            if id(child) not in numbers:
                numbers[id(child)] = len(nodes)
                nodes.append(child)
        labels.append(label)
        children.append([numbers[id(child)] for child in below])
    return labels, children


def describe_node(part: inspect.Type) -> _Node:
    """Return the label of a part, and the types directly below it."""
    if isinstance(
        part, inspect.Metadata | inspect.UnionType | inspect.LiteralType | inspect.EnumType
    ):
        return _choice(part)
    if isinstance(part, Record):
        return _record(part)
    if isinstance(part, inspect.TupleType):
        return _label("tuple", fields=[True] * len(part.item_types)), part.item_types
    if isinstance(part, inspect.CustomType):
        cls: type[Any] = part.cls
        if cls is object or issubclass(cls, Digest):
            return ("any" if cls is object else "digest"), ()
    if type(part) not in _KINDS:
        raise TypeError(f"{part!r} has no known encoding")
    limits = {name: _normalize_limit(getattr(part, name, None)) for name in _CONSTRAINTS}
    label = _label(_KINDS[type(part)], **limits)
    if isinstance(part, inspect.DictType | inspect.FrozenDictType):
        return label, (part.key_type, part.value_type)
    return label, (part.item_type,) if isinstance(part, inspect.CollectionType) else ()


def _choice(part: inspect.Type) -> _Node:
    """Describe a union, enum or literal. All constants, including None, go into the label."""
    constants: set[str] = set()
    others: list[inspect.Type] = []
    for member in members_of(part):
        if is_any(member):
            return "any", ()
        if isinstance(member, inspect.NoneType):
            constants.add("null")
        elif isinstance(member, inspect.LiteralType):
            constants.update(map(json.dumps, member.values))
        elif isinstance(member, inspect.EnumType):
            # A flag also accepts combinations of its members.
            mark = "flag " if issubclass(member.cls, enum.Flag) else ""
            constants.update(mark + json.dumps(e.value) for e in member.cls.__members__.values())
        else:
            others.append(member)
    if not constants and len(others) == 1:
        return describe_node(others[0])
    # msgspec accepts only unions whose members differ in kind or tag, so their labels differ.
    others.sort(key=lambda member: describe_node(member)[0])
    return "|".join(sorted(constants) + ["*"] * len(others)), others


def _record(part: Record) -> _Node:
    struct = part if isinstance(part, inspect.StructType) else None
    positional = struct.array_like if struct else isinstance(part, inspect.NamedTupleType)
    fields = part.fields if positional else sorted(part.fields, key=lambda f: f.encode_name)
    config = getattr(class_of(part), "__struct_config__", None)
    omits = config is not None and config.omit_defaults
    label = _label(
        "tuple" if positional else "record",
        fields=[field.required for field in fields],
        names=None if positional else [field.encode_name for field in fields],
        tag=struct.tag if struct else None,
        tag_field=struct.tag_field if struct and not positional else None,
        closed=True if struct and struct.forbid_unknown_fields else None,
        omitted=[encoded_default(field.default) for field in fields] if omits else None,
    )
    return label, [field.type for field in fields]


def encoded_default(default: Any) -> str | None:
    """Return the encoded default of a field in hexadecimal, or None if it has none."""
    if default is msgspec.NODEFAULT:
        return None
    try:
        return Codec[Any](Any).encode_canonical(default).hex()
    except (CodecError, NotImplementedError):  # a sentinel, which is encoded by omitting the field
        return None


def _normalize_limit(limit: object) -> object:
    """Convert a whole float to an int, so that `ge=0` and `ge=0.0` are the same constraint."""
    return int(limit) if isinstance(limit, float) and limit.is_integer() else limit


def _label(kind: str, **details: object) -> str:
    given = {name: value for name, value in details.items() if value is not None}
    return kind + json.dumps(given, sort_keys=True, separators=(",", ":")) if given else kind
