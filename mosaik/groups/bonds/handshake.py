"""Both sides of a new link prove that they know the group key, the initiator first.

Theory of operation
-------------------
The transport has proven who is at the other end. What remains is whether that peer belongs to the
group. Each side sends an HMAC, keyed with the group key, over the link's binding (fresh on every link,
so nothing can be replayed), both peer ids in order, the role, the network and the group's id (see
`GroupKey.proof`). The key never crosses the wire, and a proof is of no use on another link, to another
peer, in the other role or in another group.

The initiator speaks first, so an acceptor never shows a proof to somebody who has not shown one.
"""

from __future__ import annotations

import hmac

from mosaik.errors import CodecError, GroupError
from mosaik.groups.bonds.wire import (
    MAX_HANDSHAKE,
    HandshakeEnd,
    HandshakeStart,
    end_codec,
    start_codec,
)
from mosaik.groups.config import GroupConfig
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import SignedPeerEntry
from mosaik.transport.contract import CloseReason, Link

__all__ = ["Handshake", "HandshakeFailed", "read_start"]


class HandshakeFailed(GroupError):
    """The other side is not who may bond here.

    Attributes:
        code: what the link is closed with.
    """

    def __init__(self, code: CloseReason, reason: str) -> None:
        super().__init__(reason)
        self.code = code


class Handshake:
    """What one node says and checks on links of one group.

    Args:
        other: the peer's group, if the link is for a comparison and not for a bond.
    """

    __slots__ = ("_config", "_me", "_network", "_other")

    def __init__(
        self, config: GroupConfig, me: PeerId, network: Digest, other: Digest | None = None
    ) -> None:
        self._other = other
        self._config = config
        self._me = me
        self._network = network

    def proof(self, link: Link, *, by_initiator: bool) -> bytes:
        """The proof of the key that one side of this link has to show."""
        group = self._config.group_id
        if self._other is not None:
            group = Digest.hash(b"mosaik comparison 1", *sorted((group, self._other)))
        initiator, acceptor = (self._me, link.remote) if link.initiator else (link.remote, self._me)
        return self._config.key.proof(
            binding=link.binding,
            initiator=initiator,
            acceptor=acceptor,
            by_initiator=by_initiator,
            network=self._network,
            group=group,
        )

    def start(self, link: Link, entry: SignedPeerEntry) -> None:
        """Sends the initiator's first frame."""
        own, proof = self._config.group_id, self.proof(link, by_initiator=True)
        if self._other is None:
            start = HandshakeStart(self._network, own, proof, entry.raw)
        else:
            start = HandshakeStart(self._network, self._other, proof, entry.raw, own)
        link.send(start_codec.encode(start))

    async def initiate(
        self, link: Link, entry: SignedPeerEntry, timeout: float
    ) -> tuple[SignedPeerEntry, tuple[bytes, ...]]:
        """Proves ourselves to whoever was dialled and checks them.

        Returns:
            The acceptor's entry, and those of peers that it is bonded with, as they came: to check so
            many signatures takes long, and is best done a few at a time.

        Raises:
            HandshakeFailed: the acceptor does not know the key, or sent nonsense.
            LinkClosed: it closed the link. TimeoutError: it stalls.
        """
        link.limit_frames(MAX_HANDSHAKE, once=True)
        self.start(link, entry)
        try:
            end = end_codec.decode(await link.receive(timeout))
        except CodecError as error:
            raise HandshakeFailed(CloseReason.INVALID_HANDSHAKE, str(error)) from error
        self.check(link, end.proof, by_initiator=False)
        return self._entry_of(link, end.entry), end.bonds

    def verify(self, link: Link, start: HandshakeStart) -> SignedPeerEntry:
        """Checks what an initiator said; returns its entry.

        Raises:
            HandshakeFailed: it does not know the key, is elsewhere, or sent somebody else's entry.
        """
        if start.network != self._network:
            raise HandshakeFailed(CloseReason.DIFFERENT_NETWORK, "this is another network")
        self.check(link, start.proof, by_initiator=True)
        return self._entry_of(link, start.entry)

    def answer(self, link: Link, entry: SignedPeerEntry, bonds: list[SignedPeerEntry]) -> None:
        """Proves ourselves to an initiator that `verify` has accepted.

        It gets as many entries of our bonds as fit; of the others it hears from discovery.
        """
        proof = self.proof(link, by_initiator=False)
        link.send(end_codec.encode(HandshakeEnd(proof, entry.raw, _fitting(entry, bonds))))

    def check(self, link: Link, proof: bytes, *, by_initiator: bool) -> None:
        """Before all else: nothing that costs more is done for somebody without the key."""
        if not hmac.compare_digest(proof, self.proof(link, by_initiator=by_initiator)):
            raise HandshakeFailed(CloseReason.INVALID_PROOF, "the proof of the group key is wrong")

    def _entry_of(self, link: Link, raw: bytes) -> SignedPeerEntry:
        try:
            theirs = SignedPeerEntry.decode(raw)
        except CodecError as error:
            raise HandshakeFailed(CloseReason.INVALID_HANDSHAKE, str(error)) from error
        if theirs.entry.peer != link.remote or theirs.entry.network != self._network:
            raise HandshakeFailed(
                CloseReason.INVALID_HANDSHAKE, "the entry is of another peer or another network"
            )
        return theirs


def _fitting(entry: SignedPeerEntry, bonds: list[SignedPeerEntry]) -> tuple[bytes, ...]:
    room = MAX_HANDSHAKE - len(entry.raw) - 1024
    fitting: list[bytes] = []
    for bond in bonds[:256]:
        room -= len(bond.raw) + 8
        if room < 0:
            break
        fitting.append(bond.raw)
    return tuple(fitting)


async def read_start(link: Link, timeout: float) -> HandshakeStart:
    """An initiator's first frame.

    Raises:
        HandshakeFailed: it is not one. LinkClosed, TimeoutError: none came.
    """
    try:
        return start_codec.decode(await link.receive(timeout))
    except CodecError as error:
        raise HandshakeFailed(CloseReason.INVALID_HANDSHAKE, str(error)) from error
