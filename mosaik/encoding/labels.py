"""The labels, such as "int" or "array", by which a stored schema describes scalars, containers and constants.

They are hashed into group ids and are stored in logs, so they must never change for an unchanged encoding.
They say which bytes are accepted, and not which Python class holds a value: a list and a tuple are both an
array.
"""

import enum
import json
from typing import Any, Final

import msgspec
from msgspec import inspect

from mosaik.encoding.codec import Codec
from mosaik.encoding.registered import CONVERTERS
from mosaik.errors import CodecError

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


def label_of(part: inspect.Type) -> str:
    """Return the kind and the constraints of a scalar or a container, without the types within it."""
    if isinstance(part, inspect.TupleType):
        return _label("tuple", fields=[True] * len(part.item_types))
    if isinstance(part, inspect.CustomType):
        if part.cls in CONVERTERS:
            return f"registered {part.cls.__name__}"
        return "any" if part.cls is object else "digest"
    limits = {name: _normalize_limit(getattr(part, name, None)) for name in _CONSTRAINTS}
    return _label(_KINDS[type(part)], **limits)


def constants_of(part: inspect.LiteralType | inspect.EnumType, omitted: list[Any]) -> list[str]:
    """Return a label for each value of a literal or an enum, except the omitted members."""
    if isinstance(part, inspect.LiteralType):
        return [json.dumps(each) for each in part.values if each not in omitted]
    # A flag also accepts combinations of its members.
    prefix = "flag " if issubclass(part.cls, enum.Flag) else ""
    members = part.cls.__members__.values()
    return [*{prefix + json.dumps(each.value) for each in members if each not in omitted}]


def encoded_default(default: Any) -> str | None:
    """Return the encoded default of a field in hexadecimal, or None if it has none."""
    if default is msgspec.NODEFAULT:
        return None
    try:
        return Codec[Any](Any).encode_canonical(default).hex()
    except CodecError, NotImplementedError:  # a sentinel, which is encoded by omitting the field
        return None


def _normalize_limit(limit: object) -> object:
    """Convert a whole float to an int, so that `ge=0` and `ge=0.0` are the same constraint."""
    return int(limit) if isinstance(limit, float) and limit.is_integer() else limit


def _label(kind: str, **details: object) -> str:
    given = {name: value for name, value in details.items() if value is not None}
    return kind + json.dumps(given, sort_keys=True, separators=(",", ":")) if given else kind
