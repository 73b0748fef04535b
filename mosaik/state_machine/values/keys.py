"""Encode keys as the sort keys of rows, in bytes that are equal if the keys are, and sort as the keys do.

`1`, `1.0` and `True` are one key, as in a dict. Keys that Python cannot compare are ordered by their kind.
The bytes name no class, and are part of the log format. Records are unsupported, because their equality is
code, and their fields may change with a release.

Only a `Table` takes a `datetime` or a `Decimal`. A dict or set of those is stored in one row, and such a set
has another order. Giving them sort keys would move stored rows, so `sort_key_of` must go on refusing them.
"""

import struct
from collections.abc import Iterator
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from math import floor, inf, isinf, isnan, nextafter
from operator import is_
from typing import Any, Final, Literal, get_args
from uuid import UUID

from mosaik.encoding.annotations import bare_type, class_in, union_members
from mosaik.encoding.flags import other_value
from mosaik.encoding.records import stored_member_name
from mosaik.encoding.size import MAX_BUILT_BYTES
from mosaik.errors import FrameTooLarge
from mosaik.primitives.ids import Digest, PeerId

#: Ends a text, a whole number or a tuple. It sorts before every kind.
END: Final = b"\x00"
_NONE, _LOWEST, _NUMBER, _HIGHEST, _BYTES, _TEXT, TUPLE, _UUID, _DATE, MEMBER, _NAIVE, _AWARE = (
    bytes([kind]) for kind in range(0xF0, 0xFC)
)
#: Stands for None in a field of an index, where it sorts after every kind.
LAST_NONE: Final = b"\xfc"
#: The table with which `bytes.translate` inverts each byte, for a descending field of an index.
INVERTED: Final = bytes(range(255, -1, -1))
#: Sorts after every kind, and after every byte of UTF-8.
AFTER: Final = b"\xfe"
#: What messages call each kind of key, by its first byte. None is no kind, because it may be among any.
KINDS: Final = {
    **dict.fromkeys((_LOWEST, _NUMBER, _HIGHEST), "a number"),
    _BYTES: "bytes",
    _TEXT: "text",
    TUPLE: "a tuple",
    _UUID: "a UUID",
    _DATE: "a date",
    MEMBER: "a member of an enum",
    _NAIVE: "a naive datetime",
    _AWARE: "an aware datetime",
}
KINDS.update({first.translate(INVERTED): kind for first, kind in KINDS.items()})
DATE: Final = KINDS[_DATE]
#: The kinds that Python cannot compare, although they mean the same.
TIMES: Final = frozenset(KINDS[each] for each in (_DATE, _NAIVE, _AWARE))
#: Pairs the first byte of a naive datetime with that of an aware one, both ways and in both directions.
OTHER_TIME: Final = {
    one.translate(table): other.translate(table)
    for one, other in ((_NAIVE, _AWARE), (_AWARE, _NAIVE))
    for table in (None, INVERTED)
}
_DESCENDING_AWARE: Final = INVERTED[_AWARE[0]]
_ESCAPED: Final = b"\x00\xff"
_SIMPLE: Final = (type(None), bool, int, float, str, bytes, UUID, date, Digest, PeerId)
_TABLE_ONLY: Final = (datetime, Decimal)
#: `1E+999999` is short, but its sort key is not.
#: Limit: A `Decimal` as a key
#: Value: {_MAX_DIGITS} digits on each side of its point
#: Beyond it: `CommandFailed`
#: Remedy: Round it.
_MAX_DIGITS: Final = 2000
#: What precedes a small whole number, by its size in bytes.
_STARTS: Final = [_NUMBER + (0x8000 + size).to_bytes(2) for size in range(9)]
_FIRST_DAY: Final = datetime.min.replace(tzinfo=UTC)
_DAY_MICROSECONDS: Final = 86_400_000_000


class UnsupportedKey(TypeError):
    """A value cannot be used as a key, because it cannot be encoded as bytes that sort like it."""


def key_too_large() -> FrameTooLarge:
    """Return the error for a tuple whose sort key would exceed `MAX_BUILT_BYTES`."""
    return FrameTooLarge(
        f"a key takes more than {MAX_BUILT_BYTES:,} bytes, which is far too much for a log entry. "
        "Use a short key, such as an id or a hash"
    )


def sort_key_of(key: Any, room: int = MAX_BUILT_BYTES) -> bytes:
    """Return the sort key of a dict's key or a set's item. Raise `TypeError` if it has none.

    A small tuple can refer to one long text many times, so its items raise `FrameTooLarge` as soon as they
    exceed `room` bytes.
    """
    parts: Any = key
    if isinstance(key, str):
        return _TEXT + key.encode(errors="surrogatepass").replace(END, _ESCAPED) + END
    if isinstance(key, int):
        return _whole(int(key)) + END
    if isinstance(key, tuple):
        pieces = [TUPLE]
        for part in parts:
            pieces.append(piece := sort_key_of(part, room))
            if (room := room - len(piece)) < 0:
                raise key_too_large()
        return b"".join(pieces) + END
    if isinstance(key, bytes):
        return _BYTES + key.replace(END, _ESCAPED) + END
    if isinstance(key, float) and not isnan(key):
        return _real(key)
    return _other(key)


def table_sort_key_of(key: Any, room: int = MAX_BUILT_BYTES) -> bytes:
    """Return the sort key of a `Table`'s key, which may also be a `datetime` or a `Decimal`."""
    parts: Any = key
    if type(key) is int and 0 <= key < 2**64:
        size = (key.bit_length() + 7) // 8
        return _STARTS[size] + key.to_bytes(size) + END
    if type(key) is str and key.isascii():
        return _TEXT + key.encode().replace(END, _ESCAPED) + END
    if type(key) is datetime:
        return _moment(key)
    if isinstance(key, tuple):
        pieces = [TUPLE]
        for part in parts:
            # The commonest items take no call, which pays for the counting.
            if type(part) is int and 0 <= part < 2**64:
                size = (part.bit_length() + 7) // 8
                piece = _STARTS[size] + part.to_bytes(size) + END
            elif type(part) is str and part.isascii():
                piece = _TEXT + part.encode().replace(END, _ESCAPED) + END
            else:
                piece = table_sort_key_of(part, room)
            pieces.append(piece)
            if (room := room - len(piece)) < 0:
                raise key_too_large()
        return b"".join(pieces) + END
    if not isinstance(key, _TABLE_ONLY) or isinstance(key, Enum):
        return sort_key_of(key)
    return _moment(key) if isinstance(key, datetime) else _decimal(key)


def other_sort_key(key: Any) -> bytes:
    """Return the sort key that a negative flag has on the other version of Python; see `other_value`."""
    return (b"" if isinstance(key, int) else MEMBER) + sort_key_of(other_value(key))


def successor(prefix: bytes) -> bytes:
    """Return the lowest bytes that sort after all those which begin with `prefix`."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1])


def parts_of(key: Any, before: bytes = b"") -> Iterator[tuple[bytes, str]]:
    """Yield a pair for a key and for each item in its tuples, so that the types of keys can be compared.

    The pair has the bytes that precede that part in the key's sort key, and the name of the part's kind, such
    as "text". Parts that are None are skipped.
    """
    parts: Any = key
    if isinstance(key, tuple):
        yield before, KINDS[TUPLE]
        before += TUPLE
        for each in parts:
            yield from parts_of(each, before)
            before += table_sort_key_of(each)
    elif key is not None:
        yield before, KINDS[table_sort_key_of(key)[:1]]


def stored_key(key: Any, sort_key: bytes) -> Any:
    """Return a key with each time zone in it replaced by the fixed UTC offset of that moment.

    Otherwise new rules for a zone would move a time away from its sort key. Also, Python takes the
    two occurrences of a repeated hour as equal within their zone, and takes neither as equal to a
    time in another zone.
    """
    parts: Any = key
    if type(key) in (str, int) or (_AWARE[0] not in sort_key and _DESCENDING_AWARE not in sort_key):
        return key
    if isinstance(key, Enum):
        return key
    if isinstance(key, datetime) and (offset := key.utcoffset()) is not None:
        return key if type(key.tzinfo) is timezone else key.replace(tzinfo=timezone(offset), fold=0)
    if isinstance(key, tuple):
        fixed = tuple([stored_key(each, sort_key) for each in parts])
        return parts if all(map(is_, fixed, parts, strict=False)) else fixed
    return key


def _moment(moment: datetime) -> bytes:
    if moment.tzinfo is UTC and type(moment) is datetime:
        return _AWARE + (
            (moment - _FIRST_DAY) // timedelta.resolution + _DAY_MICROSECONDS
        ).to_bytes(8)
    offset = moment.utcoffset()
    seconds = moment.hour * 3600 + moment.minute * 60 + moment.second
    elapsed = timedelta(moment.toordinal(), seconds, moment.microsecond) - (offset or timedelta())
    return (_NAIVE if offset is None else _AWARE) + (elapsed // timedelta.resolution).to_bytes(8)


def _decimal(number: Decimal) -> bytes:
    """Return a `Decimal`'s sort key: that of the float below it, followed by its digits."""
    exponent = number.as_tuple().exponent
    if not isinstance(exponent, int):
        return sort_key_of(float("nan" if number.is_nan() else number))
    if max(-exponent, number.adjusted() + 1) > _MAX_DIGITS:
        raise UnsupportedKey(
            f"a Decimal with more than {_MAX_DIGITS} digits before or after its point cannot be a "
            "key; round it, or limit its size"
        )
    # With integers, the precision and the traps of the caller's decimal context do not matter.
    numerator, denominator = number.as_integer_ratio()
    whole, rest = divmod(numerator, denominator)
    if not rest:
        return sort_key_of(whole)
    nearest = float(number)
    if (exact := Decimal.from_float(nearest)) == number:  # noqa: FURB164 - `Decimal()` may trap
        return _real(nearest)
    below = nearest if exact < number else nextafter(nearest, -inf)
    start = _real(below) if below > whole else _whole(whole) + b"\x01" + bytes(8)
    digits = str(rest * 10**-exponent // denominator).zfill(-exponent).rstrip("0")
    return start + b"\xff" + digits.encode() + END


def _whole(number: int) -> bytes:
    size = (number.bit_length() + 7) // 8
    if size > 0x7FFF:
        raise UnsupportedKey("an integer of more than 32 KiB cannot be a key; use its bytes")
    if number < 0:
        return _NUMBER + (0x8000 - size).to_bytes(2) + (number + (1 << 8 * size)).to_bytes(size)
    return _NUMBER + (0x8000 + size).to_bytes(2) + number.to_bytes(size)


def _real(number: float) -> bytes:
    if isinf(number):
        return _LOWEST if number < 0 else _HIGHEST
    if number.is_integer():
        return _whole(int(number)) + END
    bits = int.from_bytes(struct.pack(">d", number))
    return _whole(floor(number)) + b"\x01" + (2**64 - bits if number < 0 else bits).to_bytes(8)


def _other(key: Any) -> bytes:
    if key is None:
        return _NONE
    if isinstance(key, UUID):
        return _UUID + key.bytes
    if type(key) is date:
        return _DATE + key.toordinal().to_bytes(3)
    if isinstance(key, Enum):
        is_simple = type(key.value) in (int, str, bytes, float, bool)
        return MEMBER + sort_key_of(key.value if is_simple else (stored_member_name(key),))
    hash(key)  # Python's own error is the best one for a list.
    what = "NaN" if isinstance(key, float) else f"a {type(key).__name__}"
    raise UnsupportedKey(
        f"{what} cannot be a key here. Use text, bytes, a number, a UUID, a date, an enum or a "
        "tuple of them. A Table also takes a datetime or a Decimal. A dict or set takes other keys "
        "if its annotation names their class, or Any. If it was stored before that, assign it its own "
        "copy() once"
    )


def has_sort_keys(of: Any, depth: int = 0, *, in_table: bool = False) -> bool:
    """Return True if all keys of a declared type can be encoded as sort keys that differ if the keys do."""
    enums: set[type] = set()
    members = [*map(bare_type, union_members(bare_type(of)))]
    for member in members:
        cls, arguments = class_in(member), get_args(member)
        if cls is Literal:
            enums.update(type(it) for it in arguments if isinstance(it, Enum))
        elif isinstance(cls, type) and issubclass(cls, Enum):
            enums.add(cls)
        elif cls is tuple and arguments and depth < 8:  # An alias can be recursive.
            if not all(
                it is ... or has_sort_keys(it, depth + 1, in_table=in_table) for it in arguments
            ):
                return False
        elif member is not None and cls not in _SIMPLE + (_TABLE_ONLY if in_table else ()):
            return False
    return len(enums) < 2


def require_same_key(stored: object, key: object) -> None:
    """Raise `UnsupportedKey` if two unequal keys share a sort key, as members of two enums can."""
    if stored != key and stored != stored_key(key, table_sort_key_of(key)):
        raise UnsupportedKey(
            f"{key!r:.100} and {stored!r:.100} cannot be told apart as keys; use members of one enum"
        )
