"""A group of real cores that runs etcd's configuration change requests.

In mosaik, no outside caller sets the configuration. Each node asks for its own change, so a request
is translated into an action of its node:

- `v1`: start the node as a potential voter. If it is running, restart it and repeat its join
  request.
- `l1`: do the same with an observer, which is the only kind of replica that stays a learner.
- `r1`: leave the group. A non-member repeats its leave request, as it would after a lost reply.
"""

from collections.abc import Callable, Sequence
from typing import Final

from mosaik.consensus import (
    Bonded,
    Effects,
    Input,
    Outgoing,
    Received,
    Refused,
    Unbonded,
    View,
)
from mosaik.consensus.messages import (
    Envelope,
    JoinReply,
    JoinRequest,
    LeaveReply,
    LeaveRequest,
    Target,
)
from mosaik.primitives.membership import Configuration, Member, Replica, Role
from tests.consensus.etcd.changes import State
from tests.consensus.transcript import Transcript
from tests.simulation.core import Property
from tests.simulation.core.node import SimNode

__all__ = ["NO_CLUSTER", "Group"]

#: Virtual seconds within which every request takes effect. A promotion takes ten heartbeats of 0.25
#: s, and a join request is retried after 2 s.
SETTLE_SECONDS: Final = 6.0

#: The failure reasons of requests that get no explicit rejection.
NO_CLUSTER: Final = "no cluster was bootstrapped"
NOT_ADMITTED: Final = "it was not admitted"
OTHER_ROLE: Final = "it is a member with another role"
UNANSWERED: Final = "there was no reply"


class Group(Transcript):
    """Real cores with reliable disks and links. See `Transcript`.

    Attributes:
        configurations: Every configuration that a leader has used, in order.
    """

    def __init__(self, ignored: frozenset[Property] = frozenset()) -> None:
        super().__init__(ignored)
        self.configurations: list[Configuration] = []
        self._answers: list[tuple[SimNode, object]] = []
        self._sent: list[Outgoing] = []
        #: The replicas of former members, by node number.
        self._gone: dict[int, Replica] = {}

    def observe(
        self, node: SimNode, inputs: Sequence[Input], before: View, effects: Effects
    ) -> None:
        super().observe(node, inputs, before, effects)
        assert node.core is not None
        view = node.core.view
        if view.is_leader and self.configurations[-1:] != [view.configuration]:
            self.configurations.append(view.configuration)
        self._answers += [(node, answer) for answer in effects.results]
        self._sent += effects.send

    # -- state -------------------------------------------------------------------------------------

    def _running(self) -> list[tuple[SimNode, View]]:
        return [(node, node.core.view) for node in self.nodes.values() if node.core is not None]

    @property
    def _leader(self) -> SimNode | None:
        """The leader of the highest term."""
        leading = [(view.term, node) for node, view in self._running() if view.is_leader]
        return max(leading, key=lambda pair: pair[0])[1] if leading else None

    @property
    def _configuration(self) -> Configuration:
        leader = self._leader
        if leader is None or leader.core is None:
            return Configuration()
        return leader.core.view.configuration

    @property
    def state(self) -> State:
        """The leader's configuration."""
        return State(
            frozenset(replica.peer[0] for replica in self._configuration.voters),
            frozenset(replica.peer[0] for replica in self._configuration.learners),
        )

    @property
    def has_converged(self) -> bool:
        """Whether the leader's configuration is committed and every running member has it.

        Without a leader, this is whether no node has a configuration.
        """
        leader, configuration = self._leader, self._configuration
        if leader is not None and leader.core is not None:
            core = leader.core._core
            if core.config_index > core.commit_index:
                return False
        peers = {member.replica.peer for member in configuration.members}
        return all(
            view.configuration == configuration
            for node, view in self._running()
            if node.peer in peers or leader is None
        )

    def _member(self, number: int) -> Member | None:
        return self._configuration.of_peer(peer_of(number))

    # -- setup -------------------------------------------------------------------------------------

    def bootstrap(self, state: State, waiting: frozenset[int] = frozenset()) -> None:
        """Create a group with the given configuration.

        Args:
            state: The initial voters, and the learners that join afterwards.
            waiting: Learners that are promoted once they have been caught up for ten heartbeats.
        """
        if not state.voters:
            return
        initial_voters = " ".join(map(str, sorted(state.voters)))
        self._do(f"node {initial_voters} expect={len(state.voters)}", "bond all", "run 2")
        # Start these last, so that they are not promoted while the others join.
        for learner in sorted(state.learners, key=lambda number: (number in waiting, number)):
            self._start(learner, observer=learner not in waiting)
            self._do("run 1")

    def _do(self, *commands: str) -> None:
        for command in commands:
            self.execute(command)

    def _start(self, number: int, *, observer: bool) -> None:
        kind = " observer" if observer else ""
        self._do(f"node {number} expect=1{kind}", "bond all")

    # -- requests ----------------------------------------------------------------------------------

    def request(self, *requests: str) -> list[str]:
        """Issue all requests at once and let them take effect.

        Returns:
            The reason for each request that failed.
        """
        self._answers, self._sent = [], []
        outcomes = [self._issue(request[0], int(request[1:])) for request in requests]
        self._do(f"run {SETTLE_SECONDS}")
        return [reason for outcome in outcomes if (reason := outcome())]

    def _issue(self, kind: str, number: int) -> Callable[[], str]:
        """Issue one request. Return a function that later gives its failure reason, or an empty string."""
        member = self._member(number)
        if kind == "r" and member is not None:
            self._do(f"leave {number}")
            self._gone[number] = member.replica
            return lambda: self._leave_failure(number)
        if kind == "r":
            replica = self._gone.get(number, Replica(peer_of(number), bytes(16), 0))
            return self._deliver_to_leader(replica, LeaveRequest(replica))
        if member is None:
            self._start(number, observer=kind == "l")
            return lambda: self._join_failure(number, kind)
        waits = member.role is Role.LEARNER and not member.observer
        assert kind == "l" or member.role is Role.VOTER or waits, "an observer never votes"
        if kind == "v" and waits:
            return lambda: self._join_failure(number, kind)
        return self._repeat_join(number, kind, member)

    def _repeat_join(self, number: int, kind: str, member: Member) -> Callable[[], str]:
        """Restart a member and repeat its join request."""
        self._do(f"crash {number}", f"start {number}", "bond all", f"run {SETTLE_SECONDS}")
        leader = self._leader
        if leader is None or leader.peer == member.replica.peer:
            # A leader sends no join request.
            return lambda: self._join_failure(number, kind)
        role = Role.VOTER if kind == "v" else Role.LEARNER
        return self._deliver_to_leader(
            member.replica, JoinRequest(Member(member.replica, role, observer=kind == "l"))
        )

    def _deliver_to_leader(
        self, replica: Replica, body: JoinRequest | LeaveRequest
    ) -> Callable[[], str]:
        """Deliver a message from `replica` to the leader, even if that replica is not running."""
        leader = self._leader
        assert leader is not None
        assert leader.core is not None
        bonded = replica.peer in leader.bonds
        me = leader.core.replica
        envelope = Envelope(leader.cluster_id, replica, Target(me.store, me.incarnation), body)
        if not bonded:
            self.step(leader, (Bonded(replica.peer),))
        self.step(leader, (Received(envelope),))
        if not bonded:
            self._do("run 1")
            self.step(leader, (Unbonded(replica.peer),))
        return lambda: self._reply_failure(replica)

    def _leave_failure(self, number: int) -> str:
        results = [answer for node, answer in self._answers if node.peer == peer_of(number)]
        if not results:
            return UNANSWERED
        (answer,) = results
        return answer.reason if isinstance(answer, Refused) else ""

    def _reply_failure(self, replica: Replica) -> str:
        replies = [
            outgoing.envelope.body
            for outgoing in self._sent
            if outgoing.peer == replica.peer
            and isinstance(outgoing.envelope.body, JoinReply | LeaveReply)
        ]
        if not replies:
            return UNANSWERED
        (reply,) = replies
        return "" if reply.index else reply.reason

    def _join_failure(self, number: int, kind: str) -> str:
        member = self._member(number)
        if member is None:
            return NOT_ADMITTED if self._leader is not None else NO_CLUSTER
        return "" if member.role is (Role.VOTER if kind == "v" else Role.LEARNER) else OTHER_ROLE


def peer_of(number: int) -> bytes:
    """Return the peer id that `Transcript` assigns to a node number."""
    return bytes([number]) * 32
