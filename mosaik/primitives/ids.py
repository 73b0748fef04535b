"""32-byte identifiers for networks, groups, peers and ticket classes.

An identifier is either a BLAKE3 hash or 32 raw bytes. A string of exactly 64 hexadecimal digits is
parsed, so a printed id can be typed back in. Any other input is hashed.
"""

from typing import Final

from mosaik.encoding.digest import Digest

__all__ = ["Digest", "PeerId"]

#: The bytes at the end of a group id that are its family; see `GroupConfig`.
FAMILY_SIZE: Final = 8


class PeerId(Digest):
    """A node's id, which is its Ed25519 public key."""

    __slots__ = ()
