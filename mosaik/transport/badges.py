"""*Badges*: short HMACs by which a peer shows, before any handshake, that it belongs to one of our groups.

Theory of operation
-------------------
A source address does not tell a member from a stranger: behind a proxy they have the same one. So a
peer shows a badge for each group key, which is a short id of the key and an HMAC. The HMAC is keyed with the
key's lineage; see `Badges`. Members and clients know it, and it is never sent to a stranger.

A badge only decides who is served first. It grants no access, so it can be short.

* A peer entry has badges over the peer's id, which are useless in another peer's entry.
* A TLS ClientHello has badges in its server name, over a nonce and the peer that is dialled. Each
  nonce is accepted once, and a stranger that gets itself dialled cannot use them at another node.
"""

import hashlib
import hmac
import os
import re
from collections import Counter
from itertools import islice
from typing import Final

from mosaik.primitives.ids import PeerId
from mosaik.primitives.peer import BADGE_SIZE, PeerEntry, PeerVersion

_ID_SIZE: Final = 4
#: The most badges in a server name, which is limited to 253 characters.
_MAX_IN_NAME: Final = 8
_NAME: Final = re.compile(rb"mosaik-([0-9a-f]{16})((?:\.[0-9a-f]{24}){1,8})")
#: The most nonces, and the most verdicts on entries, that are remembered.
_MAX_REMEMBERED: Final = 16384


class Badges:
    """Creates and checks the badges, or short proofs of membership, for the group keys that a node uses.

    Each key is represented by its *lineage*, a secret hash that stays the same when the key is rotated.
    """

    def __init__(self, me: PeerId) -> None:
        self._me = me
        self._users: Counter[bytes] = Counter()
        self._by_id: dict[bytes, bytes] = {}
        self._nonces: dict[bytes, None] = {}
        self._verdicts: dict[tuple[PeerId, PeerVersion], bool] = {}

    def add(self, lineage: bytes) -> None:
        """Start to show and accept the badge of a group key. `lineage` is the hash that stands for the key.

        Calls are counted, so the key stays in use until `remove` has been called as often as this method.
        """
        self._users[lineage] += 1
        self._by_id[_id(lineage)] = lineage
        self._verdicts.clear()

    def remove(self, lineage: bytes) -> None:
        self._users -= Counter([lineage])
        if lineage not in self._users:
            self._by_id.pop(_id(lineage), None)
            self._verdicts.clear()

    def for_entry(self) -> bytes:
        """Return one badge for each group key, for the `PeerEntry` in which this node describes itself."""
        return b"".join(self._badge(key, self._me) for key in self._by_id)

    def are_in(self, entry: PeerEntry) -> bool:
        """Return True if a peer's entry has a valid badge for one of this node's group keys.

        The entry's signature need not have been verified.
        """
        return self._is_valid(entry.badges, entry.peer)

    def knows(self, verified: PeerEntry) -> bool:
        """Return True if a peer's entry, whose signature is verified, has a badge for one of our group keys.

        Unlike `are_in`, this caches the result, for callers that scan the entries of all known peers.
        """
        version = verified.peer, verified.version
        if version not in self._verdicts:
            if len(self._verdicts) >= _MAX_REMEMBERED:
                self._verdicts.clear()
            self._verdicts[version] = self.are_in(verified)
        return self._verdicts[version]

    def server_name(self, expect: PeerId | None) -> str:
        """Return the TLS server name that carries this node's badges in one outgoing connection.

        `expect` is the peer that is dialled, if it is known. The name is empty if there are no group keys.
        """
        nonce = os.urandom(8)
        keys = islice(sorted(self._by_id), _MAX_IN_NAME)
        labels = [self._badge(key, nonce + (expect or b"")).hex() for key in keys]
        return ".".join([f"mosaik-{nonce.hex()}", *labels]) if labels else ""

    def redeem(self, client_hello: bytes) -> bool:
        """Return True if a TLS ClientHello has a valid badge that was not used before, and mark it used."""
        if (name := _NAME.search(client_hello)) is None:
            return False
        nonce, badges = (bytes.fromhex(part.decode().replace(".", "")) for part in name.groups())
        is_valid = self._is_valid(badges, nonce + self._me) or self._is_valid(badges, nonce)
        if not is_valid or nonce in self._nonces:
            return False
        self._nonces[nonce] = None
        if len(self._nonces) > _MAX_REMEMBERED:
            del self._nonces[next(iter(self._nonces))]
        return True

    def _badge(self, key: bytes, subject: bytes) -> bytes:
        mac = hmac.digest(self._by_id[key], b"mosaik badge 1\0" + subject, "sha256")
        return (key + mac)[:BADGE_SIZE]

    def _is_valid(self, badges: bytes, subject: bytes) -> bool:
        # Only the first shared key is tried, so that a long forgery costs one HMAC.
        for start in range(0, len(badges), BADGE_SIZE):
            if (key := badges[start : start + _ID_SIZE]) in self._by_id:
                shown = badges[start : start + BADGE_SIZE]
                return hmac.compare_digest(shown, self._badge(key, subject))
        return False


def _id(lineage: bytes) -> bytes:
    return hashlib.sha256(b"mosaik badge id 1\0" + lineage).digest()[:_ID_SIZE]
