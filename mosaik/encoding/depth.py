"""The limit on the nesting depth of MessagePack values.

The depth at which a decoder fails depends on the interpreter and on the caller's stack. Without a
fixed limit, a command could decode on the node that submits it and fail on a node that applies it.
"""

from typing import Final

#: It is far below any interpreter's recursion limit.
#: Limit: The nesting of any command
#: Value: {MAX_NESTING} levels
#: Beyond it: `CodecError` at the call
#: Remedy: Flatten the value.
MAX_NESTING: Final = 128
#: The number of tokens in the first, short scan. It covers a command that consists of a few large
#: values.
_QUICK_SCAN_TOKENS: Final = 32
#: Up to this size, counting bytes costs less than that scan.
_QUICK_COUNT_BYTES: Final = 4096


def _sizes() -> list[int]:
    """Return a table of the size in bytes of a MessagePack value, indexed by the value's first byte.

    The size is 0 if the first byte does not determine it, as for a map, an array or a long string.
    """
    sizes = [1] * 256
    for first in range(0x80, 0xA0):  # maps and arrays
        sizes[first] = 0
    for first in range(0xA0, 0xC0):  # short strings
        sizes[first] = 1 + (first & 0x1F)
    for first in (*range(0xC4, 0xCA), *range(0xD9, 0xE0)):
        sizes[first] = 0
    numbers = {0xCA: 5, 0xCB: 9, 0xCC: 2, 0xCD: 3, 0xCE: 5, 0xCF: 9, 0xD0: 2, 0xD1: 3, 0xD2: 5}
    extensions = {0xD3: 9, 0xD4: 3, 0xD5: 4, 0xD6: 6, 0xD7: 10, 0xD8: 18}
    for first, size in (numbers | extensions).items():
        sizes[first] = size
    return sizes


TOKEN_SIZES: Final = _sizes()
#: Long strings, bytes and extensions: the size of the length field, and the header bytes after it.
LONG_SCALARS: Final = {
    0xC4: (1, 0),
    0xC5: (2, 0),
    0xC6: (4, 0),
    0xD9: (1, 0),
    0xDA: (2, 0),
    0xDB: (4, 0),
    0xC7: (1, 1),
    0xC8: (2, 1),
    0xC9: (4, 1),
}
#: Long containers: the size of the count field, and the number of values per item.
LONG_CONTAINERS: Final = {0xDC: (2, 1), 0xDD: (4, 1), 0xDE: (2, 2), 0xDF: (4, 2)}
_NO_CONTAINER: Final = bytes(
    first for first in range(256) if not 0x80 <= first <= 0x9F and first not in LONG_CONTAINERS
)


def is_too_deep(encoded: bytes) -> bool:
    """Return True if containers are nested deeper than `MAX_NESTING`. Malformed input returns False."""
    # Try the cheap tests first: the value is short, has few tokens, or has few bytes that could
    # start a container. Only otherwise scan all of it.
    if len(encoded) <= MAX_NESTING:
        return False
    found = _scan(encoded, _QUICK_SCAN_TOKENS) if len(encoded) > _QUICK_COUNT_BYTES else None
    if found is None and len(encoded.translate(None, _NO_CONTAINER)) > MAX_NESTING:
        found = _scan(encoded, len(encoded))
    return bool(found)


def _scan(encoded: bytes, tokens: int) -> bool | None:
    """Return whether a value is nested too deeply, or None if its first `tokens` tokens do not decide that.

    A token is a scalar, or the header of a map or an array.
    """
    outer: list[int] = []
    at, left, end = 0, 1, len(encoded)
    for _ in range(tokens):
        while not left and outer:
            left = outer.pop()
        if not left or at >= end:
            return False
        left -= 1
        first = encoded[at]
        size = TOKEN_SIZES[first]
        if size:
            at += size
        elif first in LONG_SCALARS:
            width, more = LONG_SCALARS[first]
            at += 1 + width + more + int.from_bytes(encoded[at + 1 : at + 1 + width])
        else:
            outer.append(left)
            if len(outer) > MAX_NESTING:
                return True
            if first in LONG_CONTAINERS:
                width, each = LONG_CONTAINERS[first]
                left = each * int.from_bytes(encoded[at + 1 : at + 1 + width])
                at += 1 + width
            else:
                left = (first & 0x0F) * (2 if first < 0x90 else 1)
                at += 1
    return None
