"""The state of read leases, which let a member serve linearizable reads without asking the leader.

Times are seconds on the lease clock, a monotonic clock that also runs while the system is suspended.
"""

from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from mosaik.primitives.membership import Replica


@dataclass(slots=True)
class Pace:
    """The leader's record of how often a member with a read lease has delayed commits in this term.

    While a member holds a lease, the leader commits only what that member has stored. So a member that is
    often slow is refused further leases for a while.

    Attributes:
        awaited_index: The commit whose wait for the member is being timed, or 0.
        late_at: From when that wait counts as a delay.
        delays: Rises with each delayed commit, and falls with each other one.
        withheld_until: Until when the member gets no lease.
    """

    awaited_index: int = 0
    late_at: float = inf
    delays: int = 0
    withheld_until: float = -inf


class Grant(NamedTuple):
    """The leader's record of a read lease that it has granted to a member.

    The lease ends at `until`. `last_index` is where the leader's log ended at the grant.
    """

    until: float
    last_index: int
    pace: Pace


@dataclass(slots=True)
class LeaseState:
    """This replica's own read lease and, at the leader, those that it has granted. Owned by `raft.lease`.

    Attributes:
        held_until: The end of this replica's own lease.
        granted_index: The leader's commit index when it granted that lease.
        commits_from: At the leader, when the leases of earlier leaders have ended, so that it may commit.
        grants: At the leader, the latest lease granted to each member, even if it has ended.
        limited_until: At the leader, when all those leases will have ended.
    """

    held_until: float = -inf
    granted_index: int = 0
    commits_from: float = -inf
    grants: dict[Replica, Grant] = field(default_factory=dict[Replica, Grant])
    limited_until: float = -inf

    def on_leader_change(self) -> None:
        self.held_until = -inf
