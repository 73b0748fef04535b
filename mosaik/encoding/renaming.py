"""Translate the keys in encoded values between a renamed field's name in the code and its old, stored name.

Theory of operation
-------------------
msgspec encodes and decodes a class with `StoredAs` as any other, under the names in the code. A `Renamer`
then replaces the keys in the bytes, and keeps all the rest. So the result is what the code wrote before the
rename, whatever the kind of class, and whichever fields that leaves out. JSON does not pass through here,
and so has the names in the code.

Only the parts that lead to a renamed field are taken apart. A type without one has no `Renamer`.
"""

from collections.abc import Callable, Iterable, Mapping
from itertools import cycle
from typing import Any, Final

import msgspec
from msgspec import Raw, inspect
from msgspec.msgpack import Decoder, decode, encode

from mosaik.encoding.canonical import MAP_HEADERS, encode_canonical, join_encoded, split_encoded
from mosaik.encoding.conversion import Convert
from mosaik.encoding.records import is_model
from mosaik.encoding.stored_names import describe_collision, inverted, stored_keys
from mosaik.encoding.type_info import (
    Record,
    children_of,
    class_of,
    is_positional,
    members_of,
    parts_leading_to,
)
from mosaik.encoding.wire_type import EXTRA_KEY, UNSET_FIELDS

_decode_record: Final = Decoder(dict[str, Raw]).decode
_MAPS: Final = (inspect.DictType, inspect.FrozenDictType)
_SETS: Final = (inspect.SetType, inspect.FrozenSetType)


def stored_key(part: Record, field: inspect.Field) -> str:
    """Return the key of a field in encoded values and in their schema: its old name, if it was renamed."""
    return stored_keys(class_of(part)).get(field.encode_name, field.encode_name)


class Renamer:
    """The functions that replace the names of renamed fields in the encoded values of one type.

    `to_stored` replaces the names in the code with the stored names, and `to_code` does the reverse.
    `to_canonical` is like `to_stored`, but sorts sets and dicts again, because their canonical order depends
    on the names. The functions do not validate a value. They leave a value of the wrong type for the decoder
    to refuse.
    """

    def __init__(self, root: inspect.Type, relevant: set[int]) -> None:
        self.to_stored: Final = _Builder(relevant, dict).of(root)
        self.to_canonical: Final = _Builder(relevant, dict, sort=True).of(root)
        self.to_code: Final = _Builder(relevant, inverted).of(root)


def renamer_of(root: inspect.Type) -> Renamer | None:
    """Return the renamer of a type, or None if no key within it is renamed."""
    relevant = parts_leading_to(root, _has_renamed_keys)
    return Renamer(root, relevant) if relevant else None


def _has_renamed_keys(part: inspect.Type) -> bool:
    return isinstance(part, Record) and _is_map(part) and bool(stored_keys(class_of(part)))


class _Builder:
    """Builds one of the functions of a `Renamer`, which replace field names in encoded values.

    `relevant` has the ids of the types that contain a renamed field. `direction` turns a class's
    `stored_keys` into the mapping from the names to replace to their replacements. `sort` puts the items
    of each set and dict in canonical order.
    """

    def __init__(
        self,
        relevant: set[int],
        direction: Callable[[Mapping[str, str]], dict[str, str]],
        *,
        sort: bool = False,
    ) -> None:
        self._relevant = relevant
        self._direction = direction
        self._sort = sort
        self._records: dict[int, Convert] = {}

    def of(self, part: inspect.Type) -> Convert:
        if id(part) not in self._relevant:
            return bytes
        members = [it for it in members_of(part) if isinstance(it, Record) or children_of(it)]
        of_map = self._one_of([it for it in members if _is_map(it)])
        of_array = self._one_of([it for it in members if not _is_map(it)])
        return lambda it: of_map(it) if memoryview(it)[0] in MAP_HEADERS else of_array(it)

    def _one_of(self, members: list[Any]) -> Convert:
        """Return the renaming function for some members of a union, which are all maps or all arrays.

        If there are several members, the function tells them apart by the tag that names an encoded value's
        class.
        """
        by_tag = {
            getattr(it, "tag", None): self._member(it) for it in members if id(it) in self._relevant
        }
        if len(members) == 1 or not by_tag:
            return next(iter(by_tag.values()), bytes)
        head = msgspec.defstruct(
            "Head",
            [("tag", str | int)],
            rename={"tag": members[0].tag_field},
            array_like=members[0].array_like,
        )
        decode_head: Convert = Decoder(head).decode

        def convert(encoded: Any) -> Any:
            try:
                tag = decode_head(encoded).tag
            except msgspec.ValidationError:
                return bytes(encoded)
            return by_tag.get(tag, bytes)(encoded)

        return convert

    def _member(self, part: inspect.Type) -> Convert:
        if not isinstance(part, Record):
            return self._sequence(part, [*map(self.of, children_of(part))])
        if id(part) not in self._records:  # Types can be recursive, so the fields come last.
            if is_positional(part):
                items: list[Convert] = [] if getattr(part, "tag", None) is None else [bytes]
                self._records[id(part)] = self._sequence(part, items)
                items += map(self.of, children_of(part))
            else:
                fields: dict[str, Convert] = {}
                self._records[id(part)] = self._record(part, fields)
                for field in (it for it in part.fields if id(it.type) in self._relevant):
                    is_stored = self._direction is inverted
                    key = stored_key(part, field) if is_stored else field.encode_name
                    fields[key] = self.of(field.type)
        return self._records[id(part)]

    def _sequence(self, part: inspect.Type, inner: list[Convert]) -> Convert:
        sort = self._sort and isinstance(part, _MAPS + _SETS)

        def convert(encoded: Any) -> bytes:
            is_map, items = split_encoded(encoded)
            if items is None:
                return bytes(encoded)
            # Repeating them fits a list, a tuple, and the alternating keys and values of a map.
            done = [each(item) for each, item in zip(cycle(inner), items)]
            return join_encoded(done, is_map=is_map, sort=sort)

        return convert

    def _record(self, part: Record, inner: dict[str, Convert]) -> Convert:
        cls = class_of(part)
        keys = self._direction(stored_keys(cls))
        lists_names = bool(keys) and is_model(cls)

        def convert(encoded: Any) -> bytes:
            values: dict[str, Any] = _decode_record(encoded)
            for key, each in inner.items():
                if key in values:
                    values[key] = Raw(each(values[key]))
            if lists_names and UNSET_FIELDS in values:
                values[UNSET_FIELDS] = [keys.get(it, it) for it in decode(values[UNSET_FIELDS])]
            if lists_names and EXTRA_KEY in values:
                _require_no_collision(cls, _decode_record(values[EXTRA_KEY]))
            return encode(_with_keys(cls, values, keys))

        return convert


def _is_map(part: inspect.Type) -> bool:
    return not is_positional(part) if isinstance(part, Record) else isinstance(part, _MAPS)


def _with_keys(cls: Any, values: dict[str, Any], keys: Mapping[str, str]) -> dict[str, Any]:
    renamed = {keys.get(key, key): each for key, each in values.items()}
    if len(renamed) < len(values):
        raise ValueError(f"a {cls.__name__} has a field under both its name and its stored name")
    return renamed


def _require_no_collision(cls: Any, extra: Iterable[str]) -> None:
    keys = stored_keys(cls)
    for name in extra:
        if name in keys or name in keys.values():
            raise TypeError(describe_collision(cls, name))


def encode_untyped(value: Any, write: Callable[[Any], bytes]) -> bytes:
    """Encode a value of undeclared type like `encode_canonical`, with the old names of renamed fields."""

    def as_stored(part: Any) -> Any:
        cls = part.__class__
        if not (keys := stored_keys(cls)):
            return part
        if is_model(cls):
            _require_no_collision(cls, part.__pydantic_extra__ or ())
            return _with_keys(cls, dict(part), keys)
        encoded = encode_canonical(part, write, lambda it: it if it is part else as_stored(it))
        if encoded[0] in MAP_HEADERS:
            encoded = encode(_with_keys(cls, _decode_record(encoded), keys))
        return Raw(encoded)

    return encode_canonical(value, write, as_stored)
