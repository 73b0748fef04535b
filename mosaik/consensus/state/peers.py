"""What a replica knows of a peer that it can speak to."""

from __future__ import annotations

import msgspec

from mosaik.consensus.messages import Status
from mosaik.primitives.membership import Replica

__all__ = ["Loss", "Neighbour"]


class Loss(msgspec.Struct):
    """A majority of volatile voters is gone, as far as this replica knows.

    Attributes:
        gone: the members that are.
        nonce: under which every neighbour was asked what it holds since.
        due: when it is judged next; a monotonic time in seconds.
    """

    gone: frozenset[Replica]
    nonce: int
    due: float


class Neighbour(msgspec.Struct):
    """A bonded peer.

    Attributes:
        status: what it last said of itself; None until it has.
        replica: who said it.
        history: the history it named.
        doubtful: its store shows less than it once acknowledged.
        reported: that this is so, by its own account, was said.
        echo: the last nonce of ours that its status answered.
        heard: when it last said what it is; before that, when the bond was made.
    """

    status: Status | None = None
    replica: Replica | None = None
    cluster_id: bytes = b""
    doubtful: bool = False
    reported: bool = False
    echo: int = 0
    heard: float = 0.0

    def replaces(self, replica: Replica) -> bool:
        """Whether this peer came back as somebody newer than that. An old status may come late."""
        now = self.replica
        return now is not None and (
            now.store != replica.store or now.incarnation > replica.incarnation
        )
