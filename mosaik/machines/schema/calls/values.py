"""Count the values in an encoded call, as a measure of the time that a member needs to decode it.

Theory of operation
-------------------
Bytes say little about that time: four megabytes may be one `bytes`, or four million records. So the count
follows the MessagePack tokens, together with the call's `Tree`, which says what each token will become. It
builds no object of the application, and stops at a limit, so its own time is bounded too.

A number or a plain text counts as one value. Whatever takes longer counts as several; see the constants.
A sender may leave out fields or reorder them, so a record also counts the fields that it lacks, and one whose
tag does not come first counts as the costliest member of its union.

The application's own code has no bound: a validator, a `__hash__`, or a pattern that backtracks.
"""

import re
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from decimal import Decimal
from functools import cached_property, lru_cache
from typing import Any, Final

from msgspec import MsgspecError
from msgspec.msgpack import decode, encode

from mosaik.encoding.depth import LONG_CONTAINERS, LONG_SCALARS, MAX_NESTING, TOKEN_SIZES
from mosaik.encoding.wire_type import TAG_FIELD, UNSET_FIELDS
from mosaik.machines.schema.calls.labels import kind_of, limits_of
from mosaik.machines.schema.calls.tree import Part, RecordNode
from mosaik.machines.schema.wire import Slot

#: What a record or a dict adds to its contents.
#: Note: **A model, a dataclass or another record** counts as {1 + RECORD_VALUES} values, plus the values of
#:     its fields. A field that a model leaves unset counts twice. So a call holds about 10,000 records of
#:     five fields.
RECORD_VALUES: Final = 4
#: A fingerprint sorts the items of a set and the keys of a dict.
#: Note: **An item of a set, or a key of a dict with its value,** counts as {_KEY_VALUES} additional values,
#:     and a dict itself counts as {1 + RECORD_VALUES}. So a set in a call holds about 33,000 strings.
_KEY_VALUES: Final = 2
#: What a value adds that is parsed.
#: Note: **A UUID, a decimal, a time, a path, a URL, an IP address, a secret or a registered class** counts
#:     as {1 + _PARSED_VALUES} values. If its encoded form is a long string, every {_PARSED_BYTES} bytes add
#:     one value.
_PARSED_VALUES: Final = 8
_PARSED_BYTES: Final = 16
_PARSED_KINDS: Final = frozenset(("uuid", "decimal", "datetime", "time", "registered"))
#: Without ``^``, the search for a pattern may start again at each character.
#: Note: **A string with a `pattern`**, outside a model, adds one value per {_MATCHED_BYTES} bytes. Unless
#:     the pattern starts with `^`, the string also adds its length squared, divided by
#:     {_SEARCHED_BYTES_SQUARED}. Such a string can have about 5,000 characters.
_MATCHED_BYTES: Final = 64
_SEARCHED_BYTES_SQUARED: Final = 256
#: Some passes read a value again for each level above it.
#: Note: **Deep nesting** adds one to the count of each value for every {_LEVELS} levels. A long value also
#:     adds its size in bytes times its depth, divided by {_BYTE_LEVELS}.
_LEVELS: Final = 16
_BYTE_LEVELS: Final = 4096
#: The most that one byte of a call of a few kilobytes can count, apart from missing fields.
MAX_VALUES_PER_BYTE: Final = 1 + _KEY_VALUES + _PARSED_VALUES + MAX_NESTING // _LEVELS
#: Fewer keys than this are cheap even if their hashes are all equal.
#: Note: **Hash collisions** count too. Among the UUIDs, decimals, tuples or records in a set or in the keys
#:     of a dict, each pair with equal hashes counts as one more item. Only crafted input has many
#:     collisions.
_FEW_KEYS: Final = 8

_NO_SIZES: Final = [0] * len(TOKEN_SIZES)
_is_uuid: Final = re.compile(r"[0-9a-fA-F]{32}").fullmatch


class TooMany(Exception):
    """A call has more values than the limit allows."""


class TooDeep(Exception):
    """Containers are nested more than `MAX_NESTING` levels deep."""


class _Position:
    """The types that one place in a call's arguments allows, as far as they affect the cost of decoding."""

    def __init__(self, parts: frozenset[Part]) -> None:
        self._parts: Final = parts
        labels = {label for part in parts for label in part.labels}
        kinds = {*map(kind_of, labels)}
        patterns = [limits["pattern"] for it in labels if "pattern" in (limits := limits_of(it))]
        self.is_parsed: Final = bool(kinds & _PARSED_KINDS) or any(it.has_text_form for it in parts)
        #: By its first byte, the size of a token that adds nothing here, or 0.
        self.plain_sizes: Final = _NO_SIZES if self.is_parsed else TOKEN_SIZES
        self.is_matched: Final = bool(patterns)
        self.is_searched: Final = not all(it.startswith(("^", r"\A")) for it in patterns)
        self.is_set: Final = "set" in kinds
        #: An `OrderedDict` is an array of pairs.
        self.has_pairs: Final = any({"key", "item"} <= it.items.keys() for it in parts)
        self._records: Final = [record for part in parts for record in part.records.values()]

    @cached_property
    def items(self) -> dict[str, _Position]:
        """The allowed types of the keys, values and items of the containers that may occur at this place."""
        return _merged(pair for part in self._parts for pair in part.items.items())

    @cached_property
    def layouts(self) -> dict[bool, list[tuple[bytes, _Fields]]]:
        """The classes allowed at this place, each as the bytes that identify it and the types of its fields.

        Classes that are encoded as maps are under the key True, and those encoded as arrays under False.
        """
        found: dict[bool, list[tuple[bytes, _Fields]]] = {}
        for is_map in False, True:
            records = [it for it in self._records if it.layout.is_array != is_map]
            tagged = [(_tag_bytes(it), _Fields([it])) for it in records if len(records) > 1]
            found[is_map] = [it for it in tagged if it[0]]
            if records:
                found[is_map].append((b"", _Fields(records)))
        return found


class _Fields:
    """The allowed types of each field of some classes, by the field's UTF-8 name or its array index."""

    def __init__(self, records: list[RecordNode]) -> None:
        self.width: Final = max(len(record.fields) for record in records)
        self.positions: Final = _merged(
            (key.encode() if isinstance(key, str) else key, part)
            for record in records
            for key, part in record.keyed_fields
        )
        for key in (0, UNSET_FIELDS.encode(), *(it.layout.tag_field.encode() for it in records)):
            self.positions.setdefault(key, _PLAIN)
        #: For any other key. A decoder also accepts a renamed field under its name in the code.
        self.other: Final = _position_of(
            frozenset(part for it in records for part in it.fields.values())
        )


#: It is cached so that a recursive type has a finite number of positions.
_position_of: Final = lru_cache(maxsize=4096)(_Position)
_PLAIN: Final = _Position(frozenset())


def _merged(pairs: Iterable[tuple[Any, Part]]) -> dict[Any, _Position]:
    parts: dict[Any, set[Part]] = {}
    for key, part in pairs:
        parts.setdefault(key, set()).add(part)
    return {key: _position_of(frozenset(each)) for key, each in parts.items()}


def _tag_bytes(record: RecordNode) -> bytes:
    is_array, field, tag = record.layout
    if tag is None:
        return b""
    return encode(tag) if is_array else encode(field) + encode(tag)


@lru_cache(maxsize=256)
def _position_of_call(record: RecordNode) -> _Position:
    return _Position(frozenset([Part("", "", Slot(), records={record.layout: record})]))


def has_searched_text(parts: Iterable[Part]) -> bool:
    """Return True if one of these arguments or fields must match a regex that has no leading ``^``.

    The time to search for such a pattern may be quadratic in the length of the text.
    """
    return _Position(frozenset(parts)).is_searched


def count_values(call: bytes, record: RecordNode | None, limit: int) -> int:
    """Count the values of a call. Raise `TooMany` beyond ``limit``, or `TooDeep`.

    ``record`` describes the call, if the application has declared it.
    """
    scan = _Scan(call, limit)
    with suppress(IndexError):  # The decoder refuses a truncated call.
        scan.value(0, _PLAIN if record is None else _position_of_call(record), 0)
    if scan.left < 0:
        raise TooMany
    return limit - scan.left


class _Scan:
    """One pass over an encoded call, which subtracts the cost of each value from the allowance `left`.

    A container's length is subtracted before its items are read. A Python call for each MessagePack token
    would cost more than decoding does. So the loops step over short tokens themselves, with
    `_Position.plain_sizes`.
    """

    def __init__(self, call: bytes, limit: int) -> None:
        self._call: Final = call
        self.left = limit

    def value(self, at: int, position: _Position, depth: int) -> int:
        """Subtract the cost of the value at offset ``at`` from `left`, and return the offset after it."""
        call = self._call
        first = call[at]
        if 0x80 <= first < 0xA0:
            count, is_map = first & 0x0F, first < 0x90
            at += 1
        elif first in LONG_CONTAINERS:
            width, each = LONG_CONTAINERS[first]
            count, is_map = int.from_bytes(call[at + 1 : at + 1 + width]), each == 2
            at += 1 + width
        else:
            return self._scalar(at, position, depth)
        depth += 1
        self.left -= count if depth < _LEVELS else count * (1 + depth // _LEVELS)
        if self.left < 0:
            raise TooMany
        if depth > MAX_NESTING:
            raise TooDeep
        for start, fields in position.layouts[is_map]:
            if not start or call.startswith(start, at):
                lacking = fields.width - count
                self.left -= RECORD_VALUES + lacking if lacking > 0 else RECORD_VALUES
                if is_map:
                    return self._named(at, count, fields, depth)
                return self._positional(at, count, fields, depth)
        return self._collection(at, count, is_map, position, depth)

    def _scalar(self, at: int, position: _Position, depth: int) -> int:
        call = self._call
        first = call[at]
        if size := TOKEN_SIZES[first]:
            if position.is_parsed and size > 1:
                self.left -= _PARSED_VALUES
            return at + size
        width, more = LONG_SCALARS[first]
        size = int.from_bytes(call[at + 1 : at + 1 + width])
        self.left -= _values_of_long(size, position, depth, is_text=first >= 0xD9)
        return at + 1 + width + more + size

    def _collection(
        self, at: int, count: int, is_map: bool, position: _Position, depth: int
    ) -> int:
        items = position.items
        if is_map:
            self.left -= RECORD_VALUES
            return self._keyed(
                at, count, items.get("key", _PLAIN), items.get("value", _PLAIN), depth
            )
        item = items.get("item", _PLAIN)
        if position.is_set or position.has_pairs:
            return self._keyed(at, count, item, None, depth, are_pairs=position.has_pairs)
        if "0" in items:  # a tuple of fixed length
            for index in range(count):
                at = self.value(at, items.get(str(index), item), depth)
            return at
        call, sizes = self._call, item.plain_sizes
        while count:
            count -= 1
            at = at + size if (size := sizes[call[at]]) else self.value(at, item, depth)
        return at

    def _named(self, at: int, count: int, fields: _Fields, depth: int) -> int:
        call, positions = self._call, fields.positions
        while count:
            count -= 1
            start, first = at + 1, call[at]
            if size := TOKEN_SIZES[first]:
                at += size
            else:
                at = self.value(at, _PLAIN, depth)
                start += LONG_SCALARS[first][0] if first in LONG_SCALARS else 0
            position = positions.get(call[start:at], fields.other)
            at = (
                at + size
                if (size := position.plain_sizes[call[at]])
                else self.value(at, position, depth)
            )
        return at

    def _positional(self, at: int, count: int, fields: _Fields, depth: int) -> int:
        for index in range(count):
            at = self.value(at, fields.positions.get(index, fields.other), depth)
        return at

    def _keyed(
        self,
        at: int,
        count: int,
        key: _Position,
        value: _Position | None,
        depth: int,
        *,
        are_pairs: bool = False,
    ) -> int:
        """Count the items of a set, or the keys and values of a dict."""
        self.left -= count * _KEY_VALUES
        call = self._call
        # The hash of a text is random, and only a few numbers of 64 bits can share one.
        chosen: list[bytes] = []
        key_values = 0
        is_large = count > _FEW_KEYS
        while count:
            count -= 1
            if size := key.plain_sizes[call[at]]:
                at += size
            else:
                start, left = at, self.left
                at = self.value(at, key, depth)
                if is_large and (key.is_parsed or _is_container(call[start])):
                    chosen.append(call[start:at])
                    key_values += left - self.left + 1
            if value is not None:
                size = value.plain_sizes[call[at]]
                at = at + size if size else self.value(at, value, depth)
        if chosen and self.left >= 0:
            self.left -= _count_collisions(chosen, are_pairs) * key_values // len(chosen)
        return at


def _is_container(first: int) -> bool:
    return 0x80 <= first < 0xA0 or first in LONG_CONTAINERS


def _values_of_long(size: int, position: _Position, depth: int, *, is_text: bool) -> int:
    """Return how many values a long text, `bytes` or MessagePack extension counts as."""
    values = size * depth // _BYTE_LEVELS
    if position.is_parsed:
        values += _PARSED_VALUES + is_text * size // _PARSED_BYTES
    if position.is_matched and is_text:
        searched = position.is_searched * size * size // _SEARCHED_BYTES_SQUARED
        values += size // _MATCHED_BYTES + searched
    return values


def _count_collisions(keys: list[bytes], are_pairs: bool) -> int:
    """Return how many pairs of encoded keys will have equal hashes. A set compares each such pair."""
    hashes: list[int] = []
    for encoded in keys:
        # The decoder refuses such a key, but only after it has added those before it.
        with suppress(MsgspecError, ValueError, TypeError, LookupError):
            key = decode(encoded)
            hashes.append(hash(_hashed_like(key[0] if are_pairs else key)))
    return sum(count * (count - 1) // 2 for count in Counter(hashes).values())


def _hashed_like(value: Any) -> Any:
    """Return a plain value with the hash that a set item or dict key will have once it is fully decoded.

    The decoded key may be a UUID, a decimal, a tuple or a class with fields. The caller counts hash
    collisions, which make a set or dict slow to build.
    """
    cls: Any = value.__class__
    if cls is list:
        return tuple(map(_hashed_like, value))
    if cls is dict:
        fields = (it for name, it in value.items() if name not in (TAG_FIELD, UNSET_FIELDS))
        return tuple(map(_hashed_like, fields))
    if cls is str:
        text = value.partition(":")[2] if value.startswith("@") else value  # the label in a union
        if _is_uuid(digits := text.replace("-", "")):
            return int(digits, 16)
        with suppress(ArithmeticError):
            return Decimal(text)
    return value
