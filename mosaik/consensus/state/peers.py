"""What a replica knows about each bonded peer."""

from __future__ import annotations

from dataclasses import dataclass, field

from mosaik.consensus.messages import Status
from mosaik.primitives.membership import Replica


@dataclass(slots=True)
class RollbackSuspicion:
    """Whether a peer's store seems to have been rolled back. Owned by `faults.rollback`.

    It is `active` while the peer's last status shows less than the peer once acknowledged, and `reported`
    once the peer has confirmed the rollback and the event is out.
    """

    active: bool = False
    reported: bool = False


@dataclass(slots=True)
class PeerState:
    """A bonded peer. Owned by `Core`, and discarded with the bond.

    `status` is its last one, if any; `replica` and `cluster_id` come from that envelope. `status_at` is when
    it arrived, or the bond was made. `echo` is this replica's last nonce that the peer has echoed.
    """

    status_at: float
    status: Status | None = None
    replica: Replica | None = None
    cluster_id: bytes = b""
    echo: int = 0
    suspicion: RollbackSuspicion = field(default_factory=RollbackSuspicion)

    def supersedes(self, replica: Replica) -> bool:
        """Return True if the peer now has another store, or a later incarnation, than ``replica``.

        An earlier incarnation does not count, because an old status may arrive late.
        """
        current = self.replica
        return current is not None and (
            current.store != replica.store or current.incarnation > replica.incarnation
        )
