"""Finds the fields of an encoded value that its type does not have.

Theory of operation
-------------------
msgspec drops an unknown field of a dataclass, of a typed dict, and of a struct that does not forbid them. The
*skeleton* of a type has a struct that does forbid them in place of each class with fields, and skips all
other values. If msgspec decodes a value as the skeleton, the value has no unknown field. That is the usual
case, and runs no Python code. Otherwise a search in Python decides, and names the field.
"""

import reprlib
import sys
from collections import namedtuple
from collections.abc import Callable, Sequence
from functools import cached_property
from types import GenericAlias, NoneType
from typing import Any, Final

import msgspec
from msgspec import Raw, inspect
from msgspec.msgpack import Ext

from mosaik.encoding.canonical import split_encoded
from mosaik.encoding.renaming import Renamer
from mosaik.encoding.type_info import (
    Record,
    added_fields,
    children_of,
    class_of,
    is_any,
    is_positional,
    members_of,
    parts_leading_to,
    walk,
)
from mosaik.encoding.wire_type import any_of

_decode_any: Final = msgspec.msgpack.Decoder().decode
_BINARY: Final = (inspect.BytesType, inspect.ByteArrayType, inspect.MemoryViewType)


def _drops_fields(part: inspect.Type) -> bool:
    if isinstance(part, inspect.StructType):
        return not part.forbid_unknown_fields
    return isinstance(part, inspect.DataclassType | inspect.TypedDictType)


class UnknownField(ValueError):
    """An encoded value has a field that its type lacks."""


class UnknownFields:
    """The search for unknown fields in the encoded values of one type.

    A field that a state machine version after ``version`` added, as marked with `Since`, counts as unknown.
    `are_possible` is False if the decoder itself refuses every unknown field, so that no search is needed.
    `renamer` translates the stored names of renamed fields, if the type has any.
    """

    def __init__(
        self, root: inspect.Type, renamer: Renamer | None = None, version: int = sys.maxsize
    ) -> None:
        self._root = root
        self._to_code = renamer.to_code if renamer else None
        self._version = version
        self._fields: dict[int, list[inspect.Field]] = {}
        # msgspec decodes a union with `Any` as `Any`, which drops nothing.
        untyped = {id(it) for it in walk(root) if any(map(is_any, members_of(it)))}
        self._relevant = parts_leading_to(root, self._may_have_unknown) - untyped
        self.are_possible = bool(self._relevant)
        records = [it for it in members_of(root) if isinstance(it, Record)]
        searched = {class_of(it) for it in records if id(it) in self._relevant}
        #: The classes in a union for which the decoder refuses every unknown field.
        self._closed = frozenset(map(class_of, records)) - searched

    def _may_have_unknown(self, part: inspect.Type) -> bool:
        has_later = isinstance(part, Record) and len(self._known(part)) < len(part.fields)
        return has_later or _drops_fields(part)

    def _known(self, part: Record) -> list[inspect.Field]:
        if id(part) not in self._fields:
            later = {name for name, it in added_fields(part).items() if it[0] > self._version}
            self._fields[id(part)] = [field for field in part.fields if field.name not in later]
        return self._fields[id(part)]

    def check(self, value: object, encoded: Any) -> None:
        """Raise `UnknownField` if `encoded` has an unknown field. `value` is its decoded form.

        After the first call, this method is much faster than `search`.
        """
        if type(value) in self._closed:
            return
        if self._to_code is not None:
            encoded = self._to_code(encoded)
        try:
            self._decode_skeleton(encoded)
        except msgspec.DecodeError:
            self.search(encoded)

    def check_all(self, values: Sequence[object], encoded: Sequence[bytes]) -> None:
        """Check many encoded values for unknown fields, like `check`, but usually without a Python loop."""
        if self._closed.issuperset(map(type, values)):
            return
        try:
            with_code_names = encoded if self._to_code is None else map(self._to_code, encoded)
            list(map(self._decode_skeleton, with_code_names))
        except msgspec.DecodeError:
            for value, each in zip(values, encoded, strict=True):
                self.check(value, each)

    def search(self, encoded: bytes) -> None:
        """Raise `UnknownField` if a value that msgspec has decoded without error has an unknown field."""
        self._check(self._root, encoded, "$")

    @cached_property
    def _decode_skeleton(self) -> Callable[[Any], object]:
        try:
            return msgspec.msgpack.Decoder(self._skeleton(self._root, {})).decode
        except TypeError:  # No union can have both a struct as a map and one as an array.
            return self.search

    def _skeleton(self, part: inspect.Type, made: dict[int, Any], *, is_key: bool = False) -> Any:
        """Return the skeleton of a type, with which msgspec refuses every unknown field.

        The skeleton skips the values that cannot have an unknown field. `made` holds the skeletons of the
        classes that were visited so far, by id.
        """
        if id(part) not in self._relevant and not is_key:  # A key needs a hash, which `Raw` lacks.
            return Raw
        members = [*members_of(part)]
        # A union can have only one of these two.
        text = bytes if any(isinstance(it, _BINARY) for it in members) else str
        found: list[Any] = [NoneType, bool, int, float, text, Ext]
        for member in members:
            types = children_of(member)
            if isinstance(member, Record):
                found.append(made.get(id(member)) or self._record_skeleton(member, made))
            elif isinstance(member, inspect.DictType | inspect.FrozenDictType):
                key = self._skeleton(types[0], made, is_key=True)
                found.append(GenericAlias(dict, (key, self._skeleton(types[1], made))))
            elif inner := [self._skeleton(it, made, is_key=is_key) for it in types]:
                is_fixed = isinstance(member, inspect.TupleType)
                found.append(GenericAlias(tuple, (*inner,) if is_fixed else (*inner, ...)))
        return any_of(found)

    def _record_skeleton(self, part: Record, made: dict[int, Any]) -> Any:
        is_relevant = id(part) in self._relevant
        fields = self._known(part) if is_relevant or is_positional(part) else []
        by_name = {f"field{number}": field for number, field in enumerate(fields)}
        cls: Any
        if isinstance(part, inspect.NamedTupleType):
            define: Callable[..., Any] = namedtuple  # mypy would demand literal arguments
            cls = define("Skeleton", [*by_name], defaults=[None] * len(fields))
            cls.__hash__ = object.__hash__
        else:
            cls = msgspec.defstruct(
                "Skeleton",
                [(name, Any, None) for name in by_name],
                rename={name: field.encode_name for name, field in by_name.items()},
                tag=getattr(part, "tag", None),
                tag_field=getattr(part, "tag_field", None),
                array_like=is_positional(part),
                forbid_unknown_fields=is_relevant,
                eq=False,  # hashed by identity, so that it can be a key
                gc=False,
            )
        # The fields come last because they may refer to this record.
        made[id(part)] = cls
        cls.__annotations__ = {name: self._skeleton(it.type, made) for name, it in by_name.items()}
        return cls

    def _check(self, part: inspect.Type, encoded: Any, path: str) -> None:
        if id(part) not in self._relevant:
            return
        is_map, items = split_encoded(encoded)
        if items is None:
            return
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
            raise UnknownField(
                f"{part.cls.__name__} has no field {reprlib.repr(name)} - at `{path}`"
            )

    def _positional(self, part: Record, items: list[Raw], path: str) -> None:
        if isinstance(part, inspect.StructType) and part.tag is not None:
            if _decode_any(items[0]) != part.tag:
                return
            items = items[1:]
        fields = self._known(part)
        if len(items) > len(fields):
            raise UnknownField(
                f"{part.cls.__name__} has no field at position {len(fields)} - at `{path}`"
            )
        for field, item in zip(fields, items, strict=False):
            self._check(field.type, item, f"{path}.{field.name}")
