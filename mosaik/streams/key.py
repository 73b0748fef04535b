"""How a stream's key hides the stream's name from other nodes, and authenticates both ends of a connection.

A producer's node publishes an *announcement* in its `PeerEntry`, which all peers receive. An announcement is
the stream's name, padded and encrypted with AES-SIV (RFC 5297). That is deterministic, so a consumer can
compute what to look for. The producer's id is associated data. A peer without the key therefore cannot read
the name, or copy an announcement into its own entry.

A public stream works in the same way, with a key that every node of the network can compute.
"""

import hmac
from contextlib import suppress

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV

from mosaik._util.validation import MAX_NAME
from mosaik.errors import ConfigError
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import PeerEntry
from mosaik.protocol.identity.key import GroupKey


class StreamKey:
    """The secrets that encrypt a stream's name and authenticate its producers and consumers.

    They are derived from a group key. For a public stream, ``key`` is None and every node can derive them.
    """

    def __init__(self, key: GroupKey | None, network: Digest) -> None:
        if not isinstance(key, GroupKey | None):  # pyright: ignore[reportUnnecessaryIsInstance]  # for untyped callers
            raise ConfigError(
                f"a stream's key must be a GroupKey, not a {type(key).__name__}; a client's credential "
                "opens no stream. Create a key for the stream with GroupKey.generate()"
            )
        self.is_public = key is None
        self.source = None if key is None else key.keys[0]
        secret = b"" if key is None else key.keys[0].reveal().encode()
        derived = hmac.digest(secret, b"mosaik stream key 1" + network, "sha512")
        self._cipher, self._proof_key = AESSIV(derived[:32]), derived[32:]

    def announcement(self, name: str, producer: PeerId) -> bytes:
        return self._cipher.encrypt(name.encode().ljust(MAX_NAME), [producer])

    def names_in(self, entry: PeerEntry) -> list[str]:
        """Return the names of the streams with this key that a peer announces."""
        names: list[str] = []
        for announcement in entry.streams:
            with suppress(InvalidTag):
                padded = self._cipher.decrypt(announcement, [entry.peer])
                names.append(padded.decode(errors="replace").rstrip())
        return sorted(names)

    def proof(self, name: str, binding: bytes, *, by_producer: bool) -> bytes:
        """Return an HMAC which proves to the other end of a connection that this node has the stream's key.

        ``binding`` identifies the connection, so the proof cannot be replayed on another. ``by_producer``
        names the sender's role, so the other end cannot send the same proof back.
        """
        return hmac.digest(
            self._proof_key, bytes([by_producer]) + binding + name.encode(), "sha256"
        )
