"""Encode keys so that equal keys have equal bytes, which sort as the keys do.

`1`, `1.0` and `True` are one key, as in a dict. Keys that Python cannot compare are ordered by their kind.
The bytes name no class, and are part of the log format. Records are unsupported, because their equality is
code, and their fields may change with a release.
"""

import struct
from datetime import date
from enum import Enum
from math import floor, isinf, isnan
from typing import Any, Final, Literal, get_args
from uuid import UUID

from mosaik.primitives.encoding.annotations import bare_type, class_in, union_members
from mosaik.primitives.ids import Digest, PeerId

#: Ends a text, a whole number or a tuple. It sorts before every kind.
END: Final = b"\x00"
_NONE, _LOWEST, _NUMBER, _HIGHEST, _BYTES, _TEXT, TUPLE, _UUID, _DATE, MEMBER = (
    bytes([kind]) for kind in range(0xF0, 0xFA)
)
#: Sorts after every kind, and after every byte of UTF-8.
AFTER: Final = b"\xfe"
_ESCAPED: Final = b"\x00\xff"
_SIMPLE: Final = (type(None), bool, int, float, str, bytes, UUID, date, Digest, PeerId)


class UnsupportedKey(TypeError):
    """A hashable value has no place in the order of keys."""


def place_of(key: Any) -> bytes:
    """Return the bytes of a key. Raise `TypeError` if it has none."""
    parts: Any = key
    if isinstance(key, str):
        return _TEXT + key.encode(errors="surrogatepass").replace(END, _ESCAPED) + END
    if isinstance(key, int):
        return _whole(int(key)) + END
    if isinstance(key, tuple):
        return TUPLE + b"".join(map(place_of, parts)) + END
    if isinstance(key, bytes):
        return _BYTES + key.replace(END, _ESCAPED) + END
    if isinstance(key, float) and not isnan(key):
        return _real(key)
    return _other(key)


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
        return MEMBER + place_of(key.value if is_simple else (key.name,))
    hash(key)  # Python's own error is the best one for a list.
    what = "NaN" if isinstance(key, float) else f"a {type(key).__name__}"
    raise UnsupportedKey(
        f"{what} cannot be a key here. Use text, bytes, a number, a UUID, a date, an enum or a "
        "tuple of them. A dict or set takes other keys if its annotation names their class, or Any"
    )


def has_places(of: Any, depth: int = 0) -> bool:
    """Return True if `place_of` tells all keys of a declared type apart."""
    enums: set[type] = set()
    members = [*map(bare_type, union_members(bare_type(of)))]
    for member in members:
        cls, arguments = class_in(member), get_args(member)
        if cls is Literal:
            enums.update(type(it) for it in arguments if isinstance(it, Enum))
        elif isinstance(cls, type) and issubclass(cls, Enum):
            enums.add(cls)
        elif cls is tuple and arguments and depth < 8:  # An alias can be recursive.
            if not all(it is ... or has_places(it, depth + 1) for it in arguments):
                return False
        elif member is not None and cls not in _SIMPLE:
            return False
    return len(enums) < 2


def require_same_key(stored: object, key: object) -> None:
    """Refuse a key that has the place of another, which only members of two enums can."""
    if stored != key:
        raise UnsupportedKey(
            f"{key!r:.100} and {stored!r:.100} cannot be told apart as keys; use members of one enum"
        )
