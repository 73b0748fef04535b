"""Detects misconfigured peers, which run the same machine under the same key with other settings.

A group id is a hash of the key and of named components: the consensus parameters, the machine and the
ticket validators. A peer lists the ids of its groups in its `PeerEntry`.

Theory of operation
-------------------
A peer with other parameters or validators has another group id and never bonds with this node. But
its id ends with the same family (see `GroupConfig`), which is visible in its entry. An entry proves nothing,
so the mesh dials the peer like any unverified peer, and the two compare the components of their ids:

1. The initiator sends a `HandshakeStart` that names both groups and proves the key.
2. The acceptor sends a `Comparison` with its own proof. It includes its components if it accepts
   the initiator's tickets.
3. The initiator sends its components in return. It dials only peers whose tickets it accepts.

Each side therefore reveals its components to, and believes, only a peer that has the key and the
tickets that this side requires. An initiator without the acceptor's tickets still learns of the
mismatch, but not its details. The proofs cover both ids, so none of them is valid for a bond.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from mosaik.errors import GroupMismatch, LinkClosed
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import SignedPeerEntry
from mosaik.protocol.identity.config import GroupConfig, shown_components
from mosaik.replica.bonds.handshake import Handshake, HandshakeFailed, receive
from mosaik.replica.bonds.wire import MAX_HANDSHAKE, Comparison, comparison_codec
from mosaik.replica.node import HostNode
from mosaik.transport.contract import CloseReason, Link

_MAX_REPORTED: Final = 256
_NOT_SET: Final = "not set"


class Comparisons:
    """Finds peers that run the same machine and key as one group, but with other settings, and compares them.

    ``timeout`` is the seconds to wait for each frame.
    """

    def __init__(self, node: HostNode, config: GroupConfig, timeout: float) -> None:
        self._node = node
        self._config = config
        self._timeout = timeout
        #: The result for each peer and its group; None where the machines turned out to differ.
        self._results: dict[tuple[PeerId, Digest], GroupMismatch | None] = {}
        self._reported: set[Digest] = set()
        self._new_mismatches: list[GroupMismatch] = []

    def other_group(self, signed: SignedPeerEntry) -> Digest | None:
        """Return the id of a similar group that a peer lists instead of this group, or None.

        A similar group has the same machine and key, but other settings.
        """
        family, groups = self._config.family, signed.entry.groups
        # Searching the encoded entry is much faster than going through up to 1024 ids.
        if self._config.group_id in groups or family not in signed.raw:
            return None
        return min((group for group in groups if group.endswith(family)), default=None)

    def pending(self) -> list[SignedPeerEntry]:
        """Return the peers that seem to run this group with other settings, and were not compared yet."""
        listed = {
            (signed.entry.peer, group): signed
            for signed in self._node.peers()
            if (group := self.other_group(signed)) is not None
        }
        self._results = {key: mismatch for key, mismatch in self._results.items() if key in listed}
        return [signed for key, signed in listed.items() if key not in self._results]

    def mismatch(self) -> GroupMismatch | None:
        """Return a verified mismatch with a peer that still lists its group, or None."""
        return next((mismatch for mismatch in self._results.values() if mismatch is not None), None)

    def take_new_mismatches(self) -> list[GroupMismatch]:
        """Return the mismatches detected since the last call, one per differing group."""
        mismatches, self._new_mismatches = self._new_mismatches, []
        return mismatches

    def handshake(self, other: Digest) -> Handshake:
        return Handshake(self._config, self._node.peer, self._node.network_id, other)

    async def initiate(self, link: Link, other: Digest) -> None:
        """Exchange group settings with a dialled peer whose tickets this node accepts, and close the link.

        ``other`` is the id of the peer's group. Raise `HandshakeFailed`, `LinkClosed` or `TimeoutError` if
        the exchange fails.
        """
        handshake = self.handshake(other)
        link.limit_frames(MAX_HANDSHAKE)
        handshake.start(link, self._node.entry())
        theirs = await self._receive(link)
        handshake.check(link, theirs.proof)
        if theirs.components is not None:
            link.send(comparison_codec.encode(Comparison(b"", dict(self._config.components))))
            # Wait until the acceptor has read the components and closed the link, because this node
            # may stop as soon as it has the result.
            with suppress(LinkClosed, TimeoutError):
                await link.receive(self._timeout)
        link.close(CloseReason.SUCCESS, "compared")
        self._record(link.remote, other, theirs.components)

    async def answer(self, link: Link, other: Digest, *, admitted: bool) -> None:
        """Exchange group settings with a peer that has dialled this node and proved the key.

        Then close the link. ``other`` is the id of the peer's group. ``admitted`` is True if this node
        accepts the peer's tickets; only then does it reveal its own settings.
        """
        proof = self.handshake(other).proof(link, by_initiator=False)
        ours = Comparison(proof, dict(self._config.components) if admitted else None)
        try:
            link.limit_frames(MAX_HANDSHAKE)
            link.send(comparison_codec.encode(ours))
            # An initiator that fails here dials again.
            with suppress(HandshakeFailed, LinkClosed, TimeoutError):
                if admitted and (theirs := (await self._receive(link)).components) is not None:
                    self._record(link.remote, other, theirs)
        finally:
            link.close(CloseReason.SUCCESS, "compared")

    async def _receive(self, link: Link) -> Comparison:
        return await receive(link, comparison_codec, self._timeout)

    def _record(self, peer: PeerId, other: Digest, theirs: Mapping[str, str] | None) -> None:
        mismatch = _mismatch(peer, other, self._config.components, theirs)
        self._results[peer, other] = mismatch
        if (
            mismatch is not None
            and other not in self._reported
            and len(self._reported) < _MAX_REPORTED
        ):
            self._reported.add(other)
            self._new_mismatches.append(mismatch)


def _mismatch(
    peer: PeerId, other: Digest, ours: Mapping[str, str], theirs: Mapping[str, str] | None
) -> GroupMismatch | None:
    summary = f"peer {peer.short} runs the same machine under the same key as group {other.short}"
    if theirs is None:
        return GroupMismatch(
            f"{summary}, with other parameters or ticket validators. It withholds the "
            "details because it requires a ticket that this node does not have. Give "
            "this node a valid ticket, and the same validators and parameters as that "
            "peer",
            peer=peer,
        )
    here, there = shown_components(ours), shown_components(theirs)
    differences = {
        name: (here.get(name, _NOT_SET), there.get(name, _NOT_SET))
        for name in {**ours, **theirs}
        if ours.get(name) != theirs.get(name)
    }
    if not differences or "machine" in differences:
        return None
    listed = "; ".join(
        f"{name} is {local} here and {remote} there"
        for name, (local, remote) in differences.items()
    )
    return GroupMismatch(
        f"{summary}, but {listed}. Use the same values on every node, or another key for a separate group",
        peer=peer,
        differences=differences,
    )
