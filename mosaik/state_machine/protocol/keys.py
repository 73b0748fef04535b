"""The keys of a `KeyValue` store and of events: their text form, their order, and ranges of them.

A key is a string of bytes, and keys are in the order of their bytes. Python code sees a key as `str`,
much as it sees a file name: UTF-8 is decoded, and any other byte becomes a private-use character from
U+10FF80 on. Surrogates would be the usual choice, but MessagePack cannot hold them. The characters from
U+10FF00 on are escaped like invalid bytes, so each key has exactly one spelling.

A range is a key and an ``end``, as in etcd. The end is excluded. An empty end selects the key alone, and
`NO_END` selects all keys from it on.
"""

import re
from typing import Final

NO_END: Final = "\0"

_ESCAPE: Final = 0x10FF00
_NEEDS_ESCAPE: Final = re.compile("[\udc80-\udcff\U0010ff00-\U0010ffff]")
_TO_SURROGATE: Final = {_ESCAPE + byte: 0xDC00 + byte for byte in range(0x80, 0x100)}
#: Greater than every `text_sort_key`.
_TOP: Final = chr(0x100)


def _escape(match: re.Match[str]) -> str:
    return "".join(chr(_ESCAPE + byte) for byte in match[0].encode(errors="surrogateescape"))


def key_from_bytes(raw: bytes) -> str:
    """Return the key that stands for these bytes. For UTF-8, that is the decoded text."""
    text = raw.decode(errors="surrogateescape")
    return text if text.isascii() else _NEEDS_ESCAPE.sub(_escape, text)


def key_to_bytes(key: str) -> bytes:
    """Return the bytes of a key, as an etcd client sees them."""
    if key.isascii():
        return key.encode()
    return key.translate(_TO_SURROGATE).encode(errors="surrogateescape")


def text_sort_key(key: str) -> str:
    """Return a string that sorts as the key's bytes do. For ASCII it is the key, which saves memory."""
    return key if key.isascii() else key_to_bytes(key).decode("latin-1")


def bounds_of(key: str, end: str) -> tuple[str, str]:
    """Return the lower and upper bound of a key range, as strings to compare with `text_sort_key` results.

    The range is from ``key`` to ``end``, and the upper bound is excluded.
    """
    low = text_sort_key(key)
    if not end:
        return low, low + "\0"
    return low, _TOP if end == NO_END else max(low, text_sort_key(end))


def in_range(key: str, start: str, end: str) -> bool:
    """Return True if a key is in a range."""
    low, high = bounds_of(start, end)
    return low <= text_sort_key(key) < high


def prefix_range(prefix: str) -> tuple[str, str]:
    """Return the first key and the end of the range of all keys with a prefix."""
    raw = key_to_bytes(prefix).rstrip(b"\xff")
    return prefix or "\0", key_from_bytes(raw[:-1] + bytes([raw[-1] + 1])) if raw else NO_END
