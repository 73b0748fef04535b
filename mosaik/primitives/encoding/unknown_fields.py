"""Finds the fields of an encoded value that its type does not have.

msgspec drops such fields, unless a struct forbids them. A node that dropped a field of a command would
apply another command than the nodes that know the field.
"""

from __future__ import annotations

import reprlib
import sys
from typing import Any, Final

import msgspec
from msgspec import Raw, inspect

from mosaik.primitives.encoding.canonical import container_header
from mosaik.primitives.encoding.type_info import (
    Record,
    added_fields,
    children_of,
    is_positional,
    members_of,
    parts_leading_to,
)

_decode_any: Final = msgspec.msgpack.Decoder().decode
_decode_array: Final = msgspec.msgpack.Decoder(list[Raw]).decode
#: The size of a map's header by its first byte.
_MAP_HEADERS: Final = {**dict.fromkeys(range(0x80, 0x90), 1), 0xDE: 3, 0xDF: 5}
_ARRAY_HEADERS: Final = frozenset((*range(0x90, 0xA0), 0xDC, 0xDD))


def _drops_fields(part: inspect.Type) -> bool:
    if isinstance(part, inspect.StructType):
        return not part.forbid_unknown_fields
    return isinstance(part, inspect.DataclassType | inspect.TypedDictType)


class UnknownFields:
    """The search for unknown fields in the values of one type.

    Fields with a `Since` after ``version`` count as unknown. `are_possible` is False if the decoder itself
    refuses every unknown field.
    """

    def __init__(self, root: inspect.Type, version: int = sys.maxsize) -> None:
        self._root = root
        self._version = version
        self._fields: dict[int, list[inspect.Field]] = {}
        self._relevant = parts_leading_to(root, self._may_have_unknown)
        self.are_possible = bool(self._relevant)

    def _may_have_unknown(self, part: inspect.Type) -> bool:
        has_later = isinstance(part, Record) and len(self._known(part)) < len(part.fields)
        return has_later or _drops_fields(part)

    def _known(self, part: Record) -> list[inspect.Field]:
        if id(part) not in self._fields:
            later = {name for name, it in added_fields(part).items() if it[0] > self._version}
            self._fields[id(part)] = [field for field in part.fields if field.name not in later]
        return self._fields[id(part)]

    def check(self, encoded: bytes) -> None:
        """Raise `ValueError` if a value that msgspec has decoded without error has an unknown field."""
        self._check(self._root, encoded, "$")

    def _check(self, part: inspect.Type, encoded: Any, path: str) -> None:
        if id(part) not in self._relevant:
            return
        view = memoryview(encoded)
        is_map = view[0] in _MAP_HEADERS
        if not is_map and view[0] not in _ARRAY_HEADERS:
            return
        items = _map_items(view) if is_map else _decode_array(view)
        for member in members_of(part):
            if isinstance(member, Record):
                if is_positional(member) != is_map:
                    (self._named if is_map else self._positional)(member, items, path)
            elif is_map == isinstance(member, inspect.DictType | inspect.FrozenDictType):
                # Repeating the types fits a list, a tuple, and the alternating keys and values of a map.
                types = children_of(member)
                for number, item in enumerate(items if types else ()):
                    step = "..." if is_map else number
                    self._check(types[number % len(types)], item, f"{path}[{step}]")

    def _named(self, part: Record, items: list[Raw], path: str) -> None:
        values = dict(zip(map(_decode_any, items[::2]), items[1::2], strict=True))
        if isinstance(part, inspect.StructType) and part.tag is not None:
            tag = values.pop(part.tag_field, None)  # optional, unless the struct is in a union
            if tag is not None and _decode_any(tag) != part.tag:
                return
        for field in self._known(part):
            if (value := values.pop(field.encode_name, None)) is not None:
                self._check(field.type, value, f"{path}.{field.encode_name}")
        for name in values:
            raise ValueError(f"{part.cls.__name__} has no field {reprlib.repr(name)} - at `{path}`")

    def _positional(self, part: Record, items: list[Raw], path: str) -> None:
        if isinstance(part, inspect.StructType) and part.tag is not None:
            if _decode_any(items[0]) != part.tag:
                return
            items = items[1:]
        fields = self._known(part)
        if len(items) > len(fields):
            raise ValueError(
                f"{part.cls.__name__} has no field at position {len(fields)} - at `{path}`"
            )
        for field, item in zip(fields, items, strict=False):
            self._check(field.type, item, f"{path}.{field.name}")


def _map_items(view: memoryview) -> list[Raw]:
    """Return the keys and values of a map, alternating. A key may be a record, which no dict can hold."""
    size = _MAP_HEADERS[view[0]]
    count = int.from_bytes(view[1:size]) if size > 1 else view[0] & 0x0F
    return _decode_array(container_header(0x90, 0xDC, 2 * count) + view[size:])
