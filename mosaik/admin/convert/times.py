"""Convert the times within the encoded calls of a `Machine`.

Theory of operation
-------------------
mosaik 0.12 wrote a time's zone and fold as a *note* in its fraction: after the microseconds came `_MARK`, and
then three decimal digits for each byte of "FOLD OFFSET ZONE". An application's own text may look the same. So
a call is walked along the schema in the group's record, and a text changes only where a time is declared.
All other bytes stay as they are.
"""

import re
from datetime import datetime, time, timedelta, timezone, tzinfo
from functools import cache
from itertools import cycle
from typing import Any, Final
from zoneinfo import ZoneInfo, available_timezones

import msgspec
from msgspec.msgpack import decode, encode

from mosaik.admin.convert.old_formats import Inconvertible
from mosaik.encoding.canonical import container_header, split_encoded
from mosaik.encoding.clocks import write_clock
from mosaik.schema.calls.names import name_in
from mosaik.schema.calls.tree import Part, RecordNode, Tree

_MARK: Final = "000955700"
_NOTED: Final = re.compile(
    r"(?P<label>@datetime:|@time:)?"
    rf"(?P<plain>[-\dT:]+\.\d{{6}}){_MARK}(?P<note>(?:\d{{3}})+)(?P<offset>Z|[-+]\d\d:\d\d)?"
)
#: The parts that hold any plain value. mosaik 0.12 read no time from a text in them.
_UNTYPED: Final = frozenset(("any", "json", "raw"))


class Times:
    """The conversion of the calls that a schema describes."""

    def __init__(self, tree: Tree) -> None:
        self._tree = tree

    def in_call(self, call: bytes) -> bytes:
        """Convert a call that a timer or a task holds."""
        if _MARK.encode() not in call:
            return call
        name = name_in(call)
        record = self._tree.calls.get(name)
        if record is None:
            raise _undescribed(name)
        return _in_record(record, _items_of(call), is_sorted=False)

    def in_default(self, path: str, default: bytes) -> bytes:
        """Convert the default of an argument. Its sets and maps stay sorted, as the code encodes them."""
        return _in_part(self._tree.parts.get(path), path, default, is_sorted=True)


def _undescribed(path: str) -> Inconvertible:
    return Inconvertible(
        f"a timer, a task or a default may have a time at {path!r:.200}, but the group has not recorded "
        "that type. Under 0.12.0, deploy the code that has it and run `mosaik upgrade`, or cancel the "
        "timer or task. Then run `mosaik snapshot`, and back up again"
    )


def _items_of(value: bytes) -> list[bytes]:
    """Return the items of an array, or the alternating keys and values of a map."""
    return [*map(bytes, split_encoded(value)[1] or ())]


def _in_part(part: Part | None, path: str, value: bytes, *, is_sorted: bool) -> bytes:
    if _MARK.encode() not in value:
        return value
    if part is None:
        raise _undescribed(path)
    is_map, split = split_encoded(value)
    if split is None:
        return _in_scalar(part, value)
    items = [*map(bytes, split)]
    if (record := _record_of(part, items, is_map=is_map)) is not None:
        return _in_record(record, items, is_sorted=is_sorted)
    kinds = _kinds_of(part)
    if kinds & _UNTYPED and kinds.isdisjoint(("map",) if is_map else ("array", "set", "tuple")):
        return value
    steps = ("key", "value") if is_map else ("item",) if "item" in part.items else range(len(items))
    items = [
        _in_part(part.items.get(str(step)), f"{path}[{step}]", item, is_sorted=is_sorted)
        for step, item in zip(cycle(steps), items, strict=False)
    ]
    if is_map:
        items = [key + each for key, each in zip(items[::2], items[1::2], strict=True)]
    if is_sorted and (is_map or "set" in kinds):
        items.sort()
    return _joined(items, is_map=is_map)


def _record_of(part: Part, items: list[bytes], *, is_map: bool) -> RecordNode | None:
    """Return the member of a union that a map or an array is, unless that is a container."""
    records = [each for each in part.records.values() if each.layout.is_array != is_map]
    if len(records) == 1:
        return records[0]
    fields = dict(zip(items[::2], items[1::2], strict=True)) if is_map else {}
    for record in records:
        tag = fields.get(encode(record.layout.tag_field)) if is_map else items[0]
        if tag == encode(record.layout.tag):
            return record
    return None


def _in_record(record: RecordNode, items: list[bytes], *, is_sorted: bool) -> bytes:
    is_map, parts = not record.layout.is_array, dict(record.keyed_fields)
    converted: list[bytes] = []
    for at, value in enumerate(items[1::2] if is_map else items):
        prefix = items[2 * at] if is_map else b""
        key: str | int = decode(prefix) if is_map else at
        path = f"{record.path}.{key}"
        converted.append(prefix + _in_part(parts.get(key), path, value, is_sorted=is_sorted))
    return _joined(converted, is_map=is_map)


def _joined(items: list[bytes], *, is_map: bool) -> bytes:
    short, long = (0x80, 0xDE) if is_map else (0x90, 0xDC)
    return container_header(short, long, len(items)) + b"".join(items)


def _kinds_of(part: Part) -> set[str]:
    """Return the kinds of a part's members, without their constraints."""
    kinds = {label.partition("{")[0] for label in part.labels}
    for label in part.labels:
        if label.startswith(
            "text("
        ):  # Several classes share one text, as in "text(@date: @time:)".
            kinds.update(re.findall(r"@(datetime|time):", label))
    return kinds


def _in_scalar(part: Part, value: bytes) -> bytes:
    text = decode(value)
    if not isinstance(text, str) or (noted := _NOTED.fullmatch(text)) is None:
        return value
    cls = datetime if "T" in noted["plain"] else time
    if cls.__name__ not in _kinds_of(part):
        return value
    return encode((noted["label"] or "") + write_clock(_read_noted(noted, cls)))


def _read_noted(noted: re.Match[str], cls: type[datetime | time]) -> datetime | time:
    """Return the value that mosaik 0.12 would read on this host."""
    value: Any = msgspec.convert(noted["plain"] + (noted["offset"] or ""), cls)
    note = bytes(map(int, re.findall("...", noted["note"]))).decode()
    fold, microseconds, name = note.split(" ", 2)
    offset = timedelta(microseconds=int(microseconds)) if microseconds else None
    zone = _zone(name, offset)
    if cls is datetime and offset is not None and value.utcoffset() != offset:
        value = value.astimezone(timezone(offset))  # An offset with seconds was written as UTC.
    local: datetime | time = value.replace(tzinfo=zone, fold=int(fold))
    if isinstance(local, datetime) and local.utcoffset() != offset:
        local = value.astimezone(zone)  # This host has other rules for the zone. The instant stays.
    return local


def _zone(name: str, offset: timedelta | None) -> tzinfo | None:
    """``name`` is the key of a zone, or "=" and the name of a fixed offset, or empty."""
    if name and not name.startswith("="):
        if name not in _zone_keys():
            raise Inconvertible(
                f"this host does not know the time zone {name!r:.100}. Install the members' tzdata, "
                "or convert on one of their hosts"
            )
        return ZoneInfo(name)
    if offset is None:
        return None
    return timezone(offset, name[1:]) if name else timezone(offset)


_zone_keys: Final = cache(available_timezones)
