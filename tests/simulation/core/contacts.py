"""What a replica has heard from its peers, and the check that a leader removes voters accordingly.

The record is made from the inputs of each step. It shares nothing with the core's own bookkeeping.
"""

from collections.abc import Sequence
from math import inf

from mosaik.consensus import Input, Received
from mosaik.consensus.messages import AppendEntriesReply, Status
from mosaik.primitives.membership import Configuration, Replica
from tests.simulation.checks import MonitoredNode
from tests.simulation.checks.ledger import Ledger
from tests.simulation.checks.violation import Property

__all__ = ["Contacts"]


class Contacts:
    """The messages that one core has received.

    Attributes:
        replied_at: When each replica's last reply to AppendEntries arrived, on the receiver's clock.
        untrusted: The replicas whose last status or reply said that their stores are untrusted.
        reported_untrusted: The replicas whose last status said so.
    """

    def __init__(self) -> None:
        self.replied_at: dict[Replica, float] = {}
        self.untrusted = frozenset[Replica]()
        self.reported_untrusted = frozenset[Replica]()
        self._untrusted_before_step = self.untrusted

    def record(self, inputs: Sequence[Input], now: float) -> None:
        """Record the inputs of a step."""
        self._untrusted_before_step = self.untrusted
        for item in inputs:
            if not isinstance(item, Received):
                continue
            sender, body = item.envelope.sender, item.envelope.body
            if isinstance(body, AppendEntriesReply):
                self.replied_at[sender] = now
            elif isinstance(body, Status):
                self.reported_untrusted = _updated(self.reported_untrusted, sender, body.untrusted)
            else:
                continue
            self.untrusted = _updated(self.untrusted, sender, body.untrusted)

    def check_removal(
        self, ledger: Ledger, leader: MonitoredNode, remaining: Configuration, since: float
    ) -> None:
        """Require that the voters that remain after a removal can commit, as far as the leader knows.

        A majority must have replied at ``since`` or later. If one voter is untrusted, a durable voter that
        has replied must be trusted.
        """
        voters = set(remaining.voters)
        heard = {v for v in voters if v == leader.replica or self.replied_at.get(v, -inf) >= since}
        ledger.require(
            2 * len(heard) > len(voters),
            Property.SAFE_REMOVAL,
            f"{leader.name} removes a voter, but has heard only {len(heard)} of the other {len(voters)}",
        )
        # A message of this step may have been handled after the removal.
        untrusted = self.untrusted & self._untrusted_before_step
        if not leader.store.is_trusted:
            untrusted |= {leader.replica}
        durable = {member.replica for member in remaining.members if not member.volatile}
        ledger.require(
            voters.isdisjoint(untrusted) or bool((heard & durable) - untrusted),
            Property.SAFE_REMOVAL,
            f"{leader.name} removes a voter, but has heard no other with a trusted store",
        )


def _updated(replicas: frozenset[Replica], replica: Replica, is_in: bool) -> frozenset[Replica]:
    if is_in == (replica in replicas):
        return replicas
    return replicas ^ {replica}
