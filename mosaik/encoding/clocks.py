"""The text of a `datetime` or a `time`, with its offset, its zone and its fold.

Theory of operation
-------------------
msgspec writes an aware `datetime` as a timestamp, which arrives in UTC. It also reads RFC 3339 text, which
keeps the offset. So that text is all that most values need.

RFC 3339 has no place for a zone, a fold, the name of an offset or its seconds. RFC 9557 appends a zone in
brackets, but mosaik 0.10 would refuse that. It does skip the digits of a fraction after the microseconds.
So the missing details follow there as a *note*: `_MARK`, then three decimal digits for each byte. Any reader
of RFC 3339 gets the right instant, and this module gets the whole value.
"""

import re
from datetime import UTC, datetime, time, timedelta, timezone, tzinfo
from functools import cache
from typing import Any, Final
from zoneinfo import ZoneInfo, available_timezones

import msgspec

#: It starts with a zero, so that no reader rounds the microseconds up.
_MARK: Final = "000955700"
_NOTED: Final = re.compile(rf"([-\dT:]+\.\d{{6}}){_MARK}((?:\d{{3}})+)(Z|[-+]\d\d:\d\d)?")
_MICROSECOND: Final = timedelta(microseconds=1)
_MINUTE: Final = timedelta(minutes=1)

#: Returns a match if encoded bytes may hold a note.
find_note: Final = re.compile(_MARK.encode()).search


def is_changed_by_msgspec(value: datetime | time) -> bool:
    """Return True unless msgspec's own encoding keeps all of a value."""
    if value.tzinfo is UTC:
        return bool(value.fold)
    return _needs_note(value) or (isinstance(value, datetime) and bool(value.utcoffset()))


def _needs_note(value: datetime | time) -> bool:
    zone = value.tzinfo
    if zone is None or zone is UTC:
        return bool(value.fold)
    return bool(value.fold or _name_of(zone) or (value.utcoffset() or _MINUTE) % _MINUTE)


def _name_of(zone: tzinfo | None) -> str:
    """Return the key of a zone, or "=" and the name of a fixed offset, or ""."""
    if isinstance(zone, ZoneInfo):
        return zone.key or ""
    if not isinstance(zone, timezone):
        return ""
    name = zone.tzname(None)
    return "" if name == timezone(zone.utcoffset(None)).tzname(None) else f"={name}"


def write_clock(value: datetime | time, *, with_note: bool = False) -> str:
    """Return the text of a value. A zone of another class than `ZoneInfo` becomes its offset."""
    if not (with_note or _needs_note(value)):
        return value.isoformat()
    offset = value.utcoffset()
    microseconds = "" if offset is None else offset // _MICROSECOND
    note = f"{value.fold} {microseconds} {_name_of(value.tzinfo)}"
    digits = "".join(f"{byte:03}" for byte in note.encode())
    if offset and offset % _MINUTE:
        if isinstance(value, time):
            raise ValueError("the offset of a time must be whole minutes")
        value = value.astimezone(UTC)
    text = value.isoformat(timespec="microseconds")
    end = text.index(".") + 7
    return f"{text[:end]}{_MARK}{digits}{text[end:]}"


def read_clock(text: str, of: Any) -> Any:
    """Return the value of a text, or raise `ValueError`. `of` is the class, with any constraints."""
    value = msgspec.convert(text, of)
    if (noted := _NOTED.fullmatch(text)) is None:
        return value
    digits = noted[2]
    note = bytes(int(digits[at : at + 3]) for at in range(0, len(digits), 3)).decode()
    fold, microseconds, name = note.split(" ", 2)
    offset = int(microseconds) * _MICROSECOND if microseconds else None
    if (offset is None) != (value.tzinfo is None):
        raise ValueError("the time has an offset that its note lacks, or the reverse")
    zone = _zone(name, offset)
    if isinstance(value, time) or offset is None:
        return value.replace(tzinfo=zone, fold=int(fold))
    if value.utcoffset() != offset:
        value = value.astimezone(timezone(offset))
    # Unlike `astimezone`, this keeps a local time that the zone skips.
    local = value.replace(tzinfo=zone, fold=int(fold))
    # If this host has other rules for the zone than the sender, the instant is kept.
    return local if local.utcoffset() == offset else value.astimezone(zone)


def without_note(text: str) -> str:
    """Return a text for people, with any note replaced by the zone as RFC 9557 writes it."""
    if (noted := _NOTED.fullmatch(text)) is None:
        return text
    try:
        return show_clock(read_clock(text, datetime if "T" in text else time))
    except (ValueError, OverflowError):
        return noted[0]


def show_clock(value: datetime | time) -> str:
    """Return a value as RFC 9557 writes it, such as ``2026-03-01T00:30:00+01:00[Europe/Berlin]``."""
    key = value.tzinfo.key if isinstance(value.tzinfo, ZoneInfo) else None
    return f"{value.isoformat()}[{key}]" if key else value.isoformat()


def parse_clock(text: str, of: Any) -> Any:
    """Do `read_clock`, but also accept the text of `show_clock`."""
    plain, bracket, key = text.removesuffix("]").partition("[")
    if not bracket:
        return read_clock(text, of)
    value, zone = msgspec.convert(plain, of), _known_zone(key)
    if value.tzinfo is None:
        return value.replace(tzinfo=zone)
    for fold in (0, 1):
        if (local := value.replace(tzinfo=zone, fold=fold)).utcoffset() == value.utcoffset():
            return local
    raise ValueError(f"{key} has another offset at {plain}; correct the offset or omit it")


def _zone(name: str, offset: timedelta | None) -> tzinfo | None:
    if name and not name.startswith("="):
        return _known_zone(name)
    if offset is None:
        return None
    return timezone(offset, name[1:]) if name else timezone(offset)


@cache  # Only the keys of the database are cached, because any other raises.
def _known_zone(key: str) -> ZoneInfo:
    # For any other key, `ZoneInfo` would open a file and import a package by that name.
    if key not in _zone_keys():
        raise ValueError(
            f"this host does not know the time zone {key!r:.100}; use a key of the IANA database, "
            "and install the same tzdata on every host"
        )
    return ZoneInfo(key)


@cache
def _zone_keys() -> frozenset[str]:
    return frozenset(available_timezones() - {"localtime"})  # That one differs between hosts.
