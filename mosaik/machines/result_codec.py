"""The encoding of results and rejections, for the session table in snapshots and for clients.

Theory of operation
-------------------
A retried command must return an equal result of the same type on every replica, including one that
restored a snapshot. The machine's ``result_type`` cannot ensure that. It is often ``Any``, and plain
MessagePack would then return a struct as a dict and a tuple as a list.

So a result is encoded together with its types. Anything but a plain scalar becomes an array that
starts with a tag. The classes that can occur are the standard ones below, and those that appear in
the machine's command, query and result types. A snapshot cannot name any other class, so decoding
imports nothing. A class is identified by the names of its fields, so it may be renamed or moved. Its
own name only decides between classes with equal fields.

A `Rejected` is encoded as the names of its classes, its arguments and its attributes. The classes in
the annotations of its own class may occur in those. A value that cannot be encoded is replaced by its
`repr`, so that a rejection always arrives as one.

Any other result is *unavailable* after a restore. The command is still deduplicated, but its retry
raises an error instead of returning the result.
"""

from __future__ import annotations

import collections
import dataclasses
from collections.abc import Callable, Iterable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Final, NamedTuple, get_origin
from uuid import UUID

import msgspec
from msgspec.structs import astuple

from mosaik.errors import Rejected
from mosaik.machines.rejections import declared_types, find_rejection, lineage
from mosaik.primitives.encoding.depth import MAX_NESTING
from mosaik.primitives.encoding.records import build_model, build_object, is_model, is_object_class
from mosaik.primitives.encoding.type_info import walk_type
from mosaik.primitives.encoding.wire_type import original_of
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.position import Cursor, Index, Term

__all__ = ["ResultCodec", "UnavailableResult"]

#: A larger result is unavailable after a restore. It could exceed the size limit of a chunk.
_MAX_RESULT: Final = 64 * 1024 * 1024
_PLAIN: Final = frozenset((type(None), bool, float, str, bytes))
#: An `int` is plain too, unless MessagePack cannot hold it.
_PLAIN_OR_INT: Final = _PLAIN | {int}
_RECORD: Final = "record"
_REJECTED: Final = "rejected"

#: The names of the classes below are part of the snapshot format.
_SEQUENCES: Final[tuple[Any, ...]] = (list, tuple, set, frozenset)
_MAPPINGS: Final[tuple[Any, ...]] = (dict, collections.OrderedDict, collections.Counter)
#: For each class, the conversions to and from a plain value.
_SCALARS: Final[dict[type, tuple[Callable[[Any], Any], Callable[[Any], Any]]]] = {
    int: (hex, lambda text: int(text, 16)),
    bytearray: (bytes, bytearray),
    Decimal: (str, Decimal),
    UUID: (str, UUID),
    datetime: (datetime.isoformat, datetime.fromisoformat),
    date: (date.isoformat, date.fromisoformat),
    time: (time.isoformat, time.fromisoformat),
    timedelta: (lambda it: (it.days, it.seconds, it.microseconds), lambda it: timedelta(*it)),
    Digest: (bytes, Digest.from_bytes),
    PeerId: (bytes, PeerId.from_bytes),
    Index: (int, Index),
    Term: (int, Term),
}
_BY_TAG: Final[dict[str, Any]] = {cls.__name__: cls for cls in (*_SEQUENCES, *_MAPPINGS, *_SCALARS)}

_pack: Final = msgspec.msgpack.Encoder().encode
_unpack: Final = msgspec.msgpack.Decoder().decode
_unpack_values: Final = msgspec.msgpack.Decoder(list[Any]).decode


class UnavailableResult(NamedTuple):
    """The stand-in for a cached result that could not be restored from a snapshot.

    Attributes:
        encoded: The result as the snapshot held it. Another replica may be able to decode it.
    """

    encoded: bytes


class ResultCodec:
    """The encoder and decoder of one machine's results. A result may be a `Rejected`.

    Args:
        declared: The machine's command, query and result types.
        across_versions: Also decode a record whose class has gained or lost fields. Unknown fields
            are dropped, and missing ones get their defaults. A client may run another version.
    """

    def __init__(self, declared: Iterable[Any], *, across_versions: bool = False) -> None:
        self._across_versions = across_versions
        self._fields: dict[type, tuple[str, ...]] = {}
        self._classes: dict[frozenset[str], list[type]] = {}
        self._rejections: set[type[Rejected]] = set()
        #: The bytes that precede the values in the encoding of each struct that keeps its arguments.
        self._heads: dict[type, bytes] = {}
        #: The head and the class of the struct that was last decoded. The next is usually the same.
        self._recent: tuple[bytes, Any] | None = None
        self._declare((*declared, Cursor))

    def _declare(self, types: Iterable[Any]) -> None:
        for part in (part for of in types for part in walk_type(of)):
            cls: Any = getattr(part, "cls", None)
            cls = original_of(get_origin(cls) or cls)
            if cls and cls not in self._fields and (names := _field_names(cls)) is not None:
                self._recent = None  # The new class may make its head ambiguous.
                self._fields[cls] = names
                self._classes.setdefault(frozenset(names), []).append(cls)
                if _keeps_its_arguments(cls):
                    record = (_RECORD, cls.__module__, cls.__qualname__, names, None)
                    self._heads[cls] = _pack(record).removesuffix(_pack(None))

    def _declare_rejection(self, cls: type[Rejected]) -> None:
        if cls not in self._rejections:
            self._declare(declared_types(cls))
            self._rejections.add(cls)

    def encode(self, result: Any) -> bytes:
        """Return the encoded result, or no bytes if it would not be restored as it is."""
        cls: type = result.__class__
        try:  # Most results are plain values or flat structs, and need no walk.
            if cls in _PLAIN_OR_INT:
                encoded = _pack(result)
                return encoded if len(encoded) <= _MAX_RESULT else b""
            if (head := self._heads.get(cls)) is not None:
                values = astuple(result)
                if _PLAIN_OR_INT.issuperset(map(type, values)):
                    encoded = head + _pack(values)
                    return encoded if len(encoded) <= _MAX_RESULT else b""
        except Exception:  # noqa: BLE001, S110 - such as a large integer; the walk decides
            pass
        if isinstance(result, UnavailableResult):
            return result.encoded
        try:
            records: set[type] = set()
            encoded = self._encode(result, records)
            # A constructor may change the value. Checking that triples the cost, so avoid it.
            is_exact = (
                all(map(_keeps_its_arguments, records))
                or self._encode(self._decode(encoded), records) == encoded
            )
        except Exception:  # noqa: BLE001 - an unknown class, or application code that raises
            return b""
        return encoded if is_exact and len(encoded) <= _MAX_RESULT else b""

    def decode(self, encoded: bytes) -> Any:
        """Return the result, or an `UnavailableResult` if this node cannot rebuild it."""
        try:
            if (recent := self._recent) is not None and encoded.startswith(recent[0]):
                head, cls = recent
                values = _unpack_values(encoded[len(head) :])
                if len(values) == len(cls.__match_args__) and list not in map(type, values):
                    return cls(*values)
            node = _unpack(encoded)
            return self._build(node) if node.__class__ is list else node
        except Exception:  # noqa: BLE001 - as in `encode`
            return UnavailableResult(encoded)

    def _encode(self, result: Any, records: set[type]) -> bytes:
        """Encode a result, and add the classes of its records to ``records``."""
        if isinstance(result, Rejected):
            self._declare_rejection(type(result))
            arguments = [self._encode_part(each) for each in result.args]
            attributes = {name: self._encode_part(each) for name, each in vars(result).items()}
            return msgspec.msgpack.encode([_REJECTED, lineage(type(result)), arguments, attributes])
        return msgspec.msgpack.encode(self._flatten(result, 0, records))

    def _encode_part(self, value: Any) -> tuple[bytes, str]:
        """Encode a value of a rejection, with the text that stands in if it cannot be decoded."""
        if type(value) in _PLAIN:
            return self.encode(value), ""
        return b"" if isinstance(value, Rejected) else self.encode(value), repr(value)[:1000]

    def _decode_part(self, part: list[Any]) -> Any:
        encoded, text = part
        value = self.decode(encoded)
        return text if isinstance(value, UnavailableResult) else value

    def _build_rejection(
        self, names: list[list[str]], arguments: list[Any], attributes: dict[str, Any]
    ) -> Rejected:
        cls = find_rejection(names)
        self._declare_rejection(cls)
        # `__init__` is skipped, because its parameters need not be the exception's `args`.
        rejection = cls.__new__(cls, *map(self._decode_part, arguments))
        vars(rejection).update({name: self._decode_part(each) for name, each in attributes.items()})
        return rejection

    def _decode(self, encoded: bytes) -> Any:
        return self._build(_unpack(encoded))

    def _flatten(self, value: Any, depth: int, records: set[type]) -> Any:
        cls: Any = value.__class__
        if cls in _PLAIN or (cls is int and -(2**63) <= value < 2**64):
            return value
        if cls in _SCALARS:
            return [cls.__name__, _SCALARS[cls][0](value)]
        if depth >= MAX_NESTING:
            raise ValueError("the result is cyclic or nested too deeply")

        def flatten_all(parts: Iterable[Any]) -> list[Any]:
            # The condition saves a call for most parts.
            return [
                part
                if type(part) in _PLAIN or (type(part) is int and -(2**63) <= part < 2**64)
                else self._flatten(part, depth + 1, records)
                for part in parts
            ]

        if cls in _SEQUENCES:
            items = flatten_all(value)
            if cls in (set, frozenset):
                items.sort(key=msgspec.msgpack.encode)
            return [cls.__name__, items]
        if cls in _MAPPINGS:
            return [cls.__name__, flatten_all(value), flatten_all(value.values())]
        names = self._fields[cls]
        records.add(cls)
        read = (*names, "model_fields_set") if is_model(cls) else names
        parts = [value.value] if isinstance(value, Enum) else [getattr(value, n) for n in read]
        return [_RECORD, cls.__module__, cls.__qualname__, names, flatten_all(parts)]

    def _build(self, node: Any) -> Any:
        if node.__class__ is not list:
            return node
        if node[0] == _RECORD:
            return self._build_record(node)
        tag, *parts = node
        if tag == _REJECTED:
            return self._build_rejection(*parts)
        cls = _BY_TAG[tag]
        if cls in _SCALARS:
            return _SCALARS[cls][1](parts[0])
        if cls in _SEQUENCES:
            return cls(map(self._build, parts[0]))
        return cls(dict(zip(map(self._build, parts[0]), map(self._build, parts[1]), strict=True)))

    def _build_record(self, node: list[Any]) -> Any:
        _, module, name, names, values = node
        values = [*map(self._build, values)]
        if self._across_versions and frozenset(names) not in self._classes:
            return self._convert(name, names, values)
        cls: Any = self._find(module, name, names)
        is_exact = (module, name, tuple(names)) == (
            cls.__module__,
            cls.__qualname__,
            self._fields[cls],
        )
        # `__match_args__` lists the fields that are not keyword-only.
        if is_exact and cls in self._heads and cls.__match_args__ == self._fields[cls]:
            self._recent = self._heads[cls], cls
        return _construct(cls, names, values)

    def _convert(self, name: str, names: list[str], values: list[Any]) -> Any:
        """Build a record from the fields of another version of its class."""
        (cls,) = [each for each in self._fields if each.__qualname__ == name]
        if issubclass(cls, Enum):
            return cls(values[0])
        known = self._fields[cls]
        return cls(**{n: value for n, value in zip(names, values, strict=False) if n in known})

    def _find(self, module: str, name: str, field_names: list[str]) -> type:
        classes = self._classes[frozenset(field_names)]
        if len(classes) > 1:
            classes = [cls for cls in classes if cls.__qualname__ == name]
        if len(classes) > 1:
            classes = [cls for cls in classes if cls.__module__ == module]
        (cls,) = classes
        return cls


def _field_names(cls: Any) -> tuple[str, ...] | None:
    """Return the fields of a record class or the members of an enum. Return None for other classes."""
    if issubclass(cls, Enum):
        return tuple(cls.__members__)
    if is_model(cls):
        return tuple(cls.model_fields)
    if dataclasses.is_dataclass(cls):
        return tuple(field.name for field in dataclasses.fields(cls))
    if hasattr(cls, "__attrs_attrs__"):
        return tuple(field.name for field in cls.__attrs_attrs__)
    return getattr(cls, "__struct_fields__", getattr(cls, "_fields", None))


def _keeps_its_arguments(cls: type) -> bool:
    """Return True if constructing a record of this class runs no application code."""
    return issubclass(cls, msgspec.Struct) and not hasattr(cls, "__post_init__")


def _construct(cls: Any, names: list[str], values: list[Any]) -> Any:
    """Create an instance from its fields, as msgspec does when it decodes one."""
    if issubclass(cls, Enum):
        return cls(values[0])
    if is_model(cls):
        return build_model(cls, dict(zip(names, values[:-1], strict=True)), values[-1])
    fields = dict(zip(names, values, strict=True))
    return build_object(cls, fields) if is_object_class(cls) else cls(**fields)
