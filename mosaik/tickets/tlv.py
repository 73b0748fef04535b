"""Type-length-value encoding, the hash input of key fingerprints and validator signatures.

Both enter group ids, so this format must never change.
"""

from __future__ import annotations

from typing import Any


def encode_tlv(value: Any) -> bytes:
    """Encode nested tuples of strings, bytes, integers, booleans and None.

    Each value is a type byte, a four-byte big-endian length and the content. The content of a tuple
    is the concatenation of its items. Different values have different encodings.

    Raises:
        TypeError: The value contains another type.
    """
    if value is None:
        kind, content = b"n", b""
    elif isinstance(value, bool):
        kind, content = b"?", bytes([value])
    elif isinstance(value, int):
        kind, content = b"i", str(value).encode()
    elif isinstance(value, str):
        kind, content = b"s", value.encode()
    elif isinstance(value, bytes):
        kind, content = b"b", bytes(value)
    elif isinstance(value, tuple):
        kind, content = b"t", b"".join(map(encode_tlv, value))  # pyright: ignore[reportUnknownArgumentType]  # anything
    else:
        raise TypeError(f"{type(value).__name__} has no type-length-value encoding")
    return kind + len(content).to_bytes(4, "big") + content
