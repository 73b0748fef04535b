"""The read leases that a replica holds or has granted. Times are seconds on the lease clock."""

from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from mosaik.primitives.membership import Replica


@dataclass(slots=True)
class Pace:
    """How a holder keeps up with the quorum, over all its loans of one term.

    Attributes:
        awaited_index: The commit whose wait for the holder is being timed, or 0.
        late_at: From when that wait counts as a delay.
        delays: Rises with each delayed commit, and falls with each other one.
        withheld_until: Until when it gets no loan.
    """

    awaited_index: int = 0
    late_at: float = inf
    delays: int = 0
    withheld_until: float = -inf


class Loan(NamedTuple):
    """The leader's record of a member's lease. `last_index` is where its log ended at the grant."""

    until: float
    last_index: int
    pace: Pace


@dataclass(slots=True)
class LeaseState:
    """Owned by `raft.lease`.

    Attributes:
        held_until: The end of this replica's own lease.
        granted_index: The leader's commit index when it granted that lease.
        commits_from: At the leader, the end of its wait after the election.
        loans: At the leader, the latest loan to each member, even if it has ended.
        limited_until: At the leader, when the wait and all loans will have ended.
    """

    held_until: float = -inf
    granted_index: int = 0
    commits_from: float = -inf
    loans: dict[Replica, Loan] = field(default_factory=dict[Replica, Loan])
    limited_until: float = -inf

    def on_leader_change(self) -> None:
        self.held_until = -inf
