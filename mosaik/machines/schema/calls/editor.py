"""`Editor`, which adds and removes optional arguments and fields in encoded commands and queries.

It works on MessagePack and a `Tree`, which describes each call's arguments, so it needs no class and runs no
code of the application. It takes apart only what leads to an edit, and keeps the bytes and the order of all
the rest. A call from which an added argument or field was removed is thus exactly the call that the earlier
code encodes.
"""

import json
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from datetime import datetime, time
from itertools import chain
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.msgpack import Ext, decode, encode

from mosaik.encoding.canonical import join_encoded, split_encoded
from mosaik.encoding.clocks import fingerprint_text, read_clock
from mosaik.encoding.codec import Codec
from mosaik.encoding.wire_type import EXTRA_KEY, TAG_FIELD, UNSET_FIELDS, extended
from mosaik.errors import CodecError
from mosaik.machines.schema.calls.labels import (
    is_within_limits,
    kind_of,
    kind_of_constant,
    limits_of,
)
from mosaik.machines.schema.calls.tree import Part, RecordNode, Tree
from mosaik.primitives.call_names import describe_call, name_in

#: The kinds in a schema whose values are decoded from MessagePack as each class.
_KINDS: Final[dict[type, set[str]]] = {
    bool: {"bool"},
    int: {"int", "float"},
    float: {"float"},
    str: {"str", "datetime", "date", "time", "duration", "uuid", "decimal"},
    bytes: {"bytes", "digest", "registered"},
    datetime: {"datetime"},
    Ext: {"ext"},
    list: {"array", "set", "tuple"},
    dict: {"map"},
}


#: Encodes a time, given its label in a `TextForm`, its text and its class.
type TimeWriter = Callable[[str, str, Any], bytes]


class Lacking(Exception):
    """A call uses something that the receiver's schema lacks. The message says what."""


class Edits(NamedTuple):
    """The arguments and fields that an `Editor` adds to calls, removes from them or refuses.

    Attributes:
        fill: The encoded value that each of these arguments or fields gets if it is missing.
        omit: Each of these is removed if it has the given encoded value.
        plain: The classes from which Pydantic's list of unset fields is removed.
        lacking: The calls, arguments and fields that raise `Lacking`, unless they were removed.
        narrower: For an argument or field, a description that allows fewer values. A value that
            only the original allows raises `Lacking`.
        closed: These raise `Lacking` for a value that their type does not list, even if an enum's
            ``_missing_`` would accept it.
        pinned: The default of each retired argument or field. Any other value raises `Lacking`.
        drop: These are removed whatever their value is.
        untagged: The class tag is removed from the values of these.
        declared: If one of these is missing, it takes the value of the model's extra field with its
            name.
    """

    fill: Mapping[Part, bytes] = {}
    omit: Mapping[Part, bytes] = {}
    plain: Collection[RecordNode] = ()
    lacking: Collection[Part | RecordNode] = ()
    narrower: Mapping[Part, Part] = {}
    closed: Collection[Part] = ()
    pinned: Mapping[Part, bytes] = {}
    drop: Collection[Part] = ()
    untagged: Collection[Part] = ()
    declared: Collection[Part] = ()


class Editor:
    """Adds, removes or refuses arguments and fields in a machine's encoded calls, as its `Edits` say."""

    def __init__(self, machine: str, kind: str, tree: Tree, edits: Edits) -> None:
        self._machine = machine
        self._kind = kind
        self._edits = edits
        self._relevant = _leading_to(tree, {*chain(*edits)})
        self._calls = {name: it for name, it in tree.calls.items() if it in self._relevant}

    def apply(self, call: bytes) -> bytes:
        """Return the edited call, or the same object if no edit applies. Raise `Lacking` or `CodecError`."""
        if not self._calls:
            return call
        try:
            if (record := self._calls.get(name_in(call))) is None:
                return call
            if record in self._edits.lacking:
                raise Lacking(f"the {describe_call(self._kind, self._machine, record.path)}")
            edited = self._record(record, split_encoded(call)[1] or [])
        except (msgspec.MsgspecError, TypeError, ValueError, RecursionError) as error:
            raise CodecError(f"not a {self._kind} of {self._machine}: {error}") from error
        return call if edited == call else edited

    def _part(self, part: Part, value: Any) -> Any:
        if part not in self._relevant:
            return value
        is_map, items = split_encoded(value)
        record = None if items is None else _record_of(part, is_map, items)
        other = self._edits.narrower.get(part)
        if other is not None and (member := _find_new_member(part, other, record, value)):
            what = "None in the type" if member == "null" else f"the member {member:.100}"
            if limits := [
                it for it in other.labels if limits_of(it) and kind_of(it) == kind_of(member)
            ]:
                what = f"a value outside {limits[0]:.100} in the type"
            raise Lacking(f"{what} of {part.describe(self._machine)}")
        if items is None:
            if part in self._edits.closed and _is_unlisted(part, scalar := decode(value)):
                raise Lacking(f"the member {scalar!r:.100} of {part.describe(self._machine)}")
            return value
        if record is not None and is_map and part in self._edits.untagged:
            at = 2 * [*map(decode, items[::2])].index(TAG_FIELD)
            return self._record(record, items[:at] + items[at + 2 :])
        if record is not None:
            return self._record(record, items) if record in self._relevant else value
        edited: list[Any] = []
        for at, item in enumerate(items):
            inner = _item_of(part, at, is_map=is_map)
            edited.append(item if inner is None else self._part(inner, item))
        return join_encoded(edited, is_map=is_map)

    def _record(self, record: RecordNode, items: list[Any]) -> bytes:
        edits, is_array = self._edits, record.layout.is_array
        keys = range(len(items)) if is_array else map(decode, items[::2])
        values: dict[Any, Any] = dict(zip(keys, items if is_array else items[1::2], strict=True))
        fields = [(key, part) for key, part in record.keyed_fields if part in self._relevant]
        if EXTRA_KEY in values:
            _move_from_extra(values, [key for key, part in fields if part in edits.declared])
        given = {*values}
        # An array can only gain and lose its last item.
        for key, part in fields:
            if part in edits.fill and (not is_array or key == len(values)):
                values.setdefault(key, edits.fill[part])
            if key in values:
                values[key] = self._part(part, values[key])
        for key, part in reversed(fields):
            if key not in values:
                continue
            pinned = edits.pinned.get(part)
            if pinned is not None and not (pinned and _is_same(part, values[key], pinned)):
                raise Lacking(f"a value for the retired {part.noun} {part.describe(self._machine)}")
            if (not is_array or key == len(values) - 1) and self._is_omitted(part, values[key]):
                del values[key]
            elif part in edits.lacking:
                raise Lacking(f"the {part.noun} {part.describe(self._machine)}")
        if not is_array and (filled := values.keys() - given):
            values = {key: values[key] for key in _in_declared_order(record, [*values], filled)}
        if record in edits.plain:
            values.pop(UNSET_FIELDS, None)
        elif record.is_model and given != values.keys():
            unset = decode(values.pop(UNSET_FIELDS, b"\x90"))
            if unset := [it for it in values if it in unset or it not in given]:
                values[UNSET_FIELDS] = encode(unset)
        if is_array:
            return join_encoded([*values.values()], is_map=False)
        items = [it for key in values for it in (encode(key), values[key])]
        return join_encoded(items, is_map=True)

    def _is_omitted(self, part: Part, value: Any) -> bool:
        if part in self._edits.drop:
            return True
        default = self._edits.omit.get(part)
        # The default's own class may have gained parts.
        return default is not None and _is_same(part, value, self._part(part, default))


def _move_from_extra(values: dict[Any, Any], names: list[Any]) -> None:
    if missing := [name for name in names if name not in values]:
        extra = decode(values[EXTRA_KEY], type=dict[str, msgspec.Raw])
        values.update({name: extra.pop(name) for name in missing if name in extra})
        values[EXTRA_KEY] = encode(extra)


def _in_declared_order(record: RecordNode, keys: list[str], filled: set[str]) -> list[str]:
    """Return an encoded object's keys, with each key of ``filled`` that is retired at its declared position.

    A retired field is one that is marked `Retired()` for removal. Its position matters, because the hash that
    goes with an idempotency key depends on the order of the fields.
    """
    orders = {it: mark.order for it in keys if it in filled and (mark := record.fields[it].retired)}
    ordered = [it for it in keys if it not in orders]
    # The order of a field names those that were deleted after it, so these are inserted first.
    for name in sorted(orders, key=lambda it: len(orders.keys() & orders[it])):
        earlier = {record.layout.tag_field, *orders[name][: orders[name].index(name)]}
        position = max((at for at, it in enumerate(ordered, 1) if it in earlier), default=0)
        ordered.insert(position, name)
    return ordered


def _leading_to(tree: Tree, edited: set[Part | RecordNode]) -> set[Part | RecordNode]:
    """Return the ``edited`` arguments and fields, and all calls, classes and containers that contain them."""
    owners: dict[Part | RecordNode, list[Part | RecordNode]] = {}
    everything: list[Part | RecordNode] = [*tree.records, *tree.parts.values()]
    for owner in everything if edited else ():
        for child in _children(owner):
            owners.setdefault(child, []).append(owner)
    found = latest = edited
    while latest:
        latest = {owner for each in latest for owner in owners.get(each, ())} - found
        found = found | latest
    return found


def _children(owner: Part | RecordNode) -> Iterator[Part | RecordNode]:
    if isinstance(owner, RecordNode):
        return iter(owner.fields.values())
    return chain(owner.items.values(), owner.records.values())


def with_fingerprint_times(part: Part | None, encoded: Any, write: TimeWriter) -> bytes:
    """Re-encode a value for the command hash of an idempotency key, with ``write`` for each time in it."""
    if part is None:
        return bytes(encoded)
    is_map, items = split_encoded(encoded)
    if items is None:
        return _fingerprint_scalar(part, encoded, write)
    if (record := _record_of(part, is_map, items)) is not None:
        fields = dict(record.keyed_fields)
        for at in range(1, len(items), 2) if is_map else range(len(items)):
            field = fields.get(decode(items[at - 1]) if is_map else at)
            items[at] = msgspec.Raw(with_fingerprint_times(field, items[at], write))
        return join_encoded(items, is_map=is_map)
    edited = [
        with_fingerprint_times(_item_of(part, at, is_map=is_map), item, write)
        for at, item in enumerate(items)
    ]
    if edited == [*map(bytes, items)]:
        return bytes(encoded)
    return join_encoded(edited, is_map=is_map, sort=is_map or "set" in map(kind_of, part.labels))


def _fingerprint_scalar(part: Part, encoded: Any, write: TimeWriter) -> bytes:
    if isinstance(text := decode(encoded), str):
        for cls in datetime, time:
            label = f"@{cls.__name__}:" if part.has_text_form else ""
            if text.startswith(label) if label else cls.__name__ in map(kind_of, part.labels):
                return write(label, text.removeprefix(label), cls)
    return bytes(encoded)


def time_as_filled(label: str, text: str, cls: Any) -> bytes:
    """Encode a time in the default of a deleted argument, for the command hash of an idempotency key.

    Groups have stored such hashes, so these bytes must never change.
    """
    return encode(label + (fingerprint_text(read_clock(text, cls)) if text.endswith("]") else text))


def time_as_given(label: str, text: str, cls: Any) -> bytes:
    """Encode a time that the caller passed as an argument, for the command hash of an idempotency key.

    `label` is the prefix that names the time's class in a union, or "". A time without a label is encoded
    without the name of its zone.
    """
    if label:
        return time_as_filled(label, text, cls)
    codec = Codec[Any](extended(cls))
    return codec.encode_canonical(read_clock(text, cls), for_fingerprint=True)


def _item_of(part: Part, at: int, *, is_map: bool) -> Part | None:
    """Return the description of the item at index ``at`` of a container. A map alternates keys and values."""
    step = ("key", "value")[at % 2] if is_map else "item"
    return part.items.get(step) or part.items.get(str(at))


def _record_of(part: Part, is_map: bool, items: list[Any]) -> RecordNode | None:
    """Return the class in a union that an encoded map or array is an instance of, or None."""
    for (is_array, tag_field, tag), record in part.records.items():
        if is_array == is_map:
            continue
        if tag is None:
            return record
        if is_array and items and decode(items[0]) == tag:
            return record
        if is_map and (tag_field, tag) in (
            (tag_field, decode(value))
            for key, value in zip(items[::2], items[1::2], strict=True)
            if decode(key) == tag_field
        ):
            return record
    return None


def _find_new_member(part: Part, other: Part, record: RecordNode | None, encoded: Any) -> str:
    """Return the name of an encoded value's type or constant if ``part`` allows it but ``other`` does not.

    ``part`` and ``other`` describe the same argument or field in two releases. Otherwise return "".
    """
    if record is not None:
        return "" if record.layout in other.records else str(record.layout)
    is_map, items = split_encoded(encoded)
    value: Any = decode(encoded) if items is None else {} if is_map else []
    kinds, added = _KINDS.get(value.__class__, set()), part.labels - other.labels
    if value.__class__ is int and "int" in added and float(value) != value:
        kinds = {"int"}  # A float would round it.
    sized = value if items is None else items[:: 1 + is_map]
    alike = [] if other.has_text_form else [it for it in other.labels if kind_of(it) in kinds]
    if any(is_within_limits(label, sized) for label in alike):
        return ""
    with suppress(TypeError):  # It is no constant.
        if (constant := json.dumps(value)) in part.labels | other.labels:
            return constant if constant in added else ""
    if value.__class__ is int and value & _flags(added) & ~_flags(other.labels):
        return f"flag {value}"
    return min((label for label in added if kind_of(label) in kinds), default="")


def _is_unlisted(part: Part, value: Any) -> bool:
    """Return True if ``value`` is not among the enum values or literals that an argument's type lists.

    Only an enum's ``_missing_`` method could accept such a value.
    """
    if value.__class__ not in (int, str) or json.dumps(value) in part.labels:
        return False
    if isinstance(value, str) and part.has_text_form:
        start = json.dumps(value.partition(":")[0] + ":").removesuffix('"')
        return any(label.startswith(start) for label in part.labels)
    if isinstance(value, int) and (flags := _flags(part.labels)):
        return value > 0 and bool(value & ~flags)  # A negative one is masked.
    has_constants = type(value).__name__ in map(kind_of_constant, part.labels)
    return has_constants and type(value).__name__ not in map(kind_of, part.labels)


def _flags(labels: set[str]) -> int:
    bits = 0
    for label in labels:
        if label.startswith("flag "):
            bits |= int(label.removeprefix("flag "))
    return bits


def _is_same(part: Part | None, one: Any, other: Any) -> bool:
    """Compare two encoded values, ignoring the order of sets and maps. 1 equals 1.0, but not True."""
    if bytes(one) == bytes(other):
        return True
    (is_map, ours), (is_other_map, theirs) = split_encoded(one), split_encoded(other)
    if ours is None and theirs is None:
        first, second = decode(one), decode(other)
        return {type(first), type(second)} == {int, float} and bool(first == second)
    if ours is None or theirs is None or is_map != is_other_map or len(ours) != len(theirs):
        return False
    if not is_map and part is not None and "set" in map(kind_of, part.labels):
        return sorted(map(bytes, ours)) == sorted(map(bytes, theirs))
    if not is_map:
        return all(
            _is_same(part and part.items.get("item"), *it) for it in zip(ours, theirs, strict=True)
        )
    record = part and _record_of(part, is_map, ours)
    values = dict(zip(map(bytes, theirs[::2]), theirs[1::2], strict=True))
    for key, value in zip(ours[::2], ours[1::2], strict=True):
        inner = record.fields.get(decode(key)) if record else part and part.items.get("value")
        if bytes(key) not in values or not _is_same(inner, value, values[bytes(key)]):
            return False
    return True
