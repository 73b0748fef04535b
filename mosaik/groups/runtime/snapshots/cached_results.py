"""The encoding of the results that the session table caches.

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
from typing import Any, Final, get_origin
from uuid import UUID

import msgspec

from mosaik.groups.runtime.session_table import UnavailableResult
from mosaik.primitives.encoding.depth import MAX_NESTING
from mosaik.primitives.encoding.type_info import walk_type
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.position import Cursor, Index, Term

__all__ = ["ResultCodec"]

#: A larger result is unavailable after a restore. It could exceed the size limit of a chunk.
_MAX_RESULT: Final = 64 * 1024 * 1024
_PLAIN: Final = (type(None), bool, float, str, bytes)
_RECORD: Final = "record"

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


class ResultCodec:
    """The encoder and decoder of one machine's cached results.

    Args:
        declared: The machine's command, query and result types.
    """

    def __init__(self, declared: Iterable[Any]) -> None:
        self._fields: dict[type, tuple[str, ...]] = {}
        for part in (part for of in (*declared, Cursor) for part in walk_type(of)):
            cls: Any = getattr(part, "cls", None)
            cls = get_origin(cls) or cls
            if cls is not None and (names := _field_names(cls)) is not None:
                self._fields[cls] = names
        self._classes: dict[frozenset[str], list[type]] = {}
        for cls, names in self._fields.items():
            self._classes.setdefault(frozenset(names), []).append(cls)

    def encode(self, result: Any) -> bytes:
        """Return the encoded result, or no bytes if it would not be restored as it is."""
        if isinstance(result, UnavailableResult):
            return result.encoded
        try:
            encoded = self._encode(result)
            # A `__post_init__` may change the value.
            is_exact = type(result) in _PLAIN or self._encode(self._decode(encoded)) == encoded
        except Exception:  # noqa: BLE001 - an unknown class, or application code that raises
            return b""
        return encoded if is_exact and len(encoded) <= _MAX_RESULT else b""

    def decode(self, encoded: bytes) -> Any:
        """Return the result, or an `UnavailableResult` if this node cannot rebuild it."""
        try:
            return self._decode(encoded)
        except Exception:  # noqa: BLE001 - as in `encode`
            return UnavailableResult(encoded)

    def _encode(self, result: Any) -> bytes:
        return msgspec.msgpack.encode(self._flatten(result, 0))

    def _decode(self, encoded: bytes) -> Any:
        return self._build(msgspec.msgpack.decode(encoded))

    def _flatten(self, value: Any, depth: int) -> Any:
        cls: Any = value.__class__
        if cls in _PLAIN or (cls is int and -(2**63) <= value < 2**64):
            return value
        if cls in _SCALARS:
            return [cls.__name__, _SCALARS[cls][0](value)]
        if depth >= MAX_NESTING:
            raise ValueError("the result is cyclic or nested too deeply")

        def flatten_all(parts: Iterable[Any]) -> list[Any]:
            return [self._flatten(part, depth + 1) for part in parts]

        if cls in _SEQUENCES:
            items = flatten_all(value)
            if cls in (set, frozenset):
                items.sort(key=msgspec.msgpack.encode)
            return [cls.__name__, items]
        if cls in _MAPPINGS:
            return [cls.__name__, flatten_all(value), flatten_all(value.values())]
        names = self._fields[cls]
        parts = [value.value] if isinstance(value, Enum) else [getattr(value, n) for n in names]
        return [_RECORD, cls.__module__, cls.__qualname__, names, flatten_all(parts)]

    def _build(self, node: Any) -> Any:
        if node.__class__ is not list:
            return node
        tag, *parts = node
        if tag == _RECORD:
            module, name, names, values = parts
            return _construct(self._find(module, name, names), names, [*map(self._build, values)])
        cls = _BY_TAG[tag]
        if cls in _SCALARS:
            return _SCALARS[cls][1](parts[0])
        if cls in _SEQUENCES:
            return cls(map(self._build, parts[0]))
        return cls(dict(zip(map(self._build, parts[0]), map(self._build, parts[1]), strict=True)))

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
    if dataclasses.is_dataclass(cls):
        return tuple(field.name for field in dataclasses.fields(cls))
    if hasattr(cls, "__attrs_attrs__"):
        return tuple(field.name for field in cls.__attrs_attrs__)
    return getattr(cls, "__struct_fields__", getattr(cls, "_fields", None))


def _construct(cls: Any, names: list[str], values: list[Any]) -> Any:
    """Create an instance from its fields, as msgspec does when it decodes one."""
    if issubclass(cls, Enum):
        return cls(values[0])
    fields = dict(zip(names, values, strict=True))
    if hasattr(cls, "__struct_fields__") or hasattr(cls, "_fields"):
        return cls(**fields)
    instance = object.__new__(cls)
    for name, value in fields.items():
        object.__setattr__(instance, name, value)
    for hook in ("__post_init__", "__attrs_post_init__"):
        if hasattr(instance, hook):
            getattr(instance, hook)()
    return instance
