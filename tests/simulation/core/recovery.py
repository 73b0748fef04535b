"""The recovery phase: the group must make progress again and must not have lost anything.

Theory of operation
-------------------
All faults end and every node runs. Within a bounded virtual time, each cluster must have a leader
that commits a new command, identical logs, all its nodes as members, and no learner that should
vote. Then every request must get its result. In some scenarios, a bare majority must first commit
and answer on its own, while the other nodes stay down or cut off.

A standstill is excused only for one of these reasons, and only once every replica that must stop
has stopped (`stops.must_stop`). The run counts the reason.

- The committed configuration, or a later one, cannot commit (`stops.why_stalled`). The remaining
  nodes must not bootstrap a rival cluster.
- A restored cluster waits for more members than there are nodes to join it.
- Several clusters contain commands, so a new node joins none. Each must serve its own members.
- So many nodes have left or stopped that the rest are not allowed to bootstrap.
"""

from collections import defaultdict
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

from mosaik.consensus import Input, Leave
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.membership import Configuration, Role
from tests.simulation.checks.violation import Property
from tests.simulation.core.node import SimNode
from tests.simulation.core.stops import has_trusted_voter, must_stop, why_stalled
from tests.simulation.seeds import EXCUSED

if TYPE_CHECKING:
    from tests.simulation.core.simulation import Simulation

__all__ = ["Recovery"]

#: Virtual seconds within which the group must recover. That may include replacing a dead voter,
#: several bootstrap proposals, and abandoning a cluster in order to join another.
TIMEOUT = 60.0
POLL_SECONDS = 0.5
#: Virtual seconds after which a stuck cluster may be excused.
EXCUSE_DELAY = 10.0


class Recovery:
    """The recovery phase of one run."""

    def __init__(self, simulation: Simulation) -> None:
        self.simulation = simulation
        #: By cluster id: the commit index after which a probe command must be committed.
        self.probed: dict[bytes, int] = {}

    def run(self) -> None:
        """End the faults and run until the group has recovered.

        Raises:
            Violation: The group did not recover, a request got no result, or an acknowledged command
                is missing.
        """
        simulation = self.simulation
        if simulation.scenario.heals_majority:
            self._recover_majority()
        simulation.faults.stop()
        if excuse := self._wait_until_solved(self._problem, self._excuse):
            simulation.ledger.counts[EXCUSED + excuse] += 1
        elif len(self._members()) > 1:
            simulation.ledger.counts["divergent"] += 1
        self._require_answers(
            lambda node, leave: bool(self._excuse()) or self._must_stay(node, leave)
        )
        self._check_logs()

    def _wait_until_solved(self, problem: Callable[[], str], excuse: Callable[[], str]) -> str:
        """Run until there is no problem, or until it has an excuse. Return that excuse."""
        simulation, began = self.simulation, self.simulation.now
        self.probed = {}
        while True:
            simulation.run_until(simulation.now + POLL_SECONDS)
            if not (reason := problem()):
                return ""
            if simulation.now > began + EXCUSE_DELAY and (found := excuse()):
                return found
            if simulation.now >= began + TIMEOUT:
                simulation.ledger.fail(Property.LIVENESS, f"after {TIMEOUT} s: {reason}")
                return ""
            self._probe()

    def _recover_majority(self) -> None:
        """Keep as many nodes away as the only cluster can spare, and require that it works without them."""
        simulation, nodes = self.simulation, list(self.simulation.nodes.values())
        cluster_ids = {node.store.hard_state.cluster_id for node in nodes} - {b""}
        if len(cluster_ids) != 1:
            return
        cluster = simulation.ledger.cluster(cluster_ids.pop())
        if not cluster.has_command or cluster.awaited_members:
            return
        absent: list[SimNode] = []
        for node in simulation.rng.sample(nodes, len(nodes)):
            if not why_stalled(cluster, nodes, [*absent, node]):
                absent.append(node)
        if not absent:
            return
        simulation.faults.stop(absent)
        problem = f"{cluster.name} commits nothing without {' '.join(n.name for n in absent)}"
        # A change of the voters that was under way may make an absent node necessary.
        if not self._wait_until_solved(
            lambda: "" if self._has_new_command(cluster.id) else problem,
            lambda: why_stalled(cluster, nodes, absent),
        ):
            simulation.ledger.counts["majorities recovered"] += 1
        self._require_answers(lambda node, leave: True)

    # -- results -----------------------------------------------------------------------------------

    def _require_answers(self, may_wait: Callable[[SimNode, Leave], bool]) -> None:
        """Run until every request has a result, except the removals that `may_wait`."""
        simulation = self.simulation

        def unanswered() -> list[tuple[SimNode, Input]]:
            return [
                (node, item)
                for node, item in simulation.workload.unanswered()
                if not (isinstance(item, Leave) and may_wait(node, item))
            ]

        deadline = simulation.now + TIMEOUT
        while unanswered() and simulation.now < deadline:
            simulation.run_until(simulation.now + POLL_SECONDS)
        for node, item in unanswered():
            simulation.ledger.fail(
                Property.ANSWERED, f"{node.name} has neither accepted nor rejected {item}"
            )

    def _must_stay(self, node: SimNode, leave: Leave) -> bool:
        """Return whether the other voters could commit nothing without the member that is to leave."""
        nodes = self.simulation.nodes
        cluster = self.simulation.ledger.cluster(node.cluster_id)
        leaver = nodes[leave.peer or node.peer]
        remaining = cluster.configuration.without(leaver.replica)
        running = [each for each in nodes.values() if each.up and each.replica in remaining.voters]
        if 2 * len(running) <= len(remaining.voters):
            return bool(remaining.voters)
        has_untrusted = not all(each.store.is_trusted for each in running)
        return has_untrusted and not has_trusted_voter(remaining, running)

    # -- liveness ----------------------------------------------------------------------------------

    def _members(self) -> dict[bytes, list[SimNode]]:
        """Return the running nodes by cluster id. Uninitialized nodes have the empty id."""
        members: dict[bytes, list[SimNode]] = defaultdict(list)
        for node in self.simulation.nodes.values():
            if node.core is not None:
                members[node.core.view.cluster_id].append(node)
        return members

    def _probe(self) -> None:
        """Submit a command to every leader that is ready for one."""
        for cluster_id, nodes in self._members().items():
            for node in nodes:
                assert node.core is not None
                view = node.core.view
                if not (view.is_leader and view.bootstrapped) or not cluster_id:
                    continue
                committed = self.simulation.ledger.cluster(cluster_id).committed
                if self._has_new_command(cluster_id):
                    continue
                if view.commit_index == view.last_index and view.commit_index == len(committed):
                    self.probed.setdefault(cluster_id, len(committed))
                    self.simulation.step(node, (self.simulation.workload.submit(node, 1),))

    def _problem(self) -> str:
        """Return why the group has not recovered yet, or an empty string if it has."""
        members = self._members()
        if not members:
            return "no node is running"
        if overdue := self._overdue_stops():
            return f"{' '.join(node.name for node in overdue)} should have stopped"
        cluster_ids = [cluster_id for cluster_id in members if cluster_id]
        if b"" in members:
            names = " ".join(node.name for node in members[b""])
            return f"{names} belong to no cluster"
        if len(cluster_ids) > 1 and not all(
            self._has_command(cluster_id) for cluster_id in cluster_ids
        ):
            return f"there are {len(cluster_ids)} clusters, and some have no commands"
        for cluster_id in cluster_ids:
            reason = self._cluster_problem(cluster_id, members[cluster_id])
            if reason:
                return reason
        return ""

    def _overdue_stops(self) -> list[SimNode]:
        ledger, nodes = self.simulation.ledger, list(self.simulation.nodes.values())
        return [node for node in nodes if node.up and must_stop(ledger, node, nodes)]

    def _has_too_few_nodes(self, nodes: list[SimNode]) -> bool:
        initial_voters = [node for node in nodes if not node.parameters.observer]
        initial_voters = [
            node for node in initial_voters if not node.parameters.volatile
        ] or initial_voters
        return len(initial_voters) < self.simulation.scenario.expect

    def _has_command(self, cluster_id: bytes) -> bool:
        return self.simulation.ledger.cluster(cluster_id).has_command

    def _has_new_command(self, cluster_id: bytes) -> bool:
        committed = self.simulation.ledger.cluster(cluster_id).committed
        new = committed[self.probed.get(cluster_id, len(committed)) :]
        return any(entry.kind is EntryKind.COMMAND for entry in new)

    def _cluster_problem(self, cluster_id: bytes, nodes: list[SimNode]) -> str:
        ledger = self.simulation.ledger.cluster(cluster_id)
        views = [node.core.view for node in nodes if node.core is not None]
        leaders = [node for node in nodes if node.core is not None and node.core.view.is_leader]
        if len(leaders) != 1:
            return f"{ledger.name} has {len(leaders)} leaders"
        leader = leaders[0]
        assert leader.core is not None
        view = leader.core.view
        if not self._has_new_command(cluster_id):
            return f"{ledger.name} has committed nothing new"
        if any(
            v.commit_index != len(ledger.committed) or v.last_index != v.commit_index for v in views
        ):
            return f"{ledger.name}: logs differ: {[(v.last_index, v.commit_index) for v in views]}"
        for node in nodes:
            if view.configuration.find(node.replica) is None:
                return f"{node.name} is not a member of {ledger.name}"
            if node.log.last.checksum != leader.log.last.checksum:
                return f"{node.name} and {leader.name} differ at the same index"
        if learners := self._overdue_promotions(view.configuration, nodes):
            return f"{ledger.name} has room for a voter, but does not promote {learners[0].name}"
        return ""

    def _overdue_promotions(
        self, configuration: Configuration, nodes: list[SimNode]
    ) -> list[SimNode]:
        """Return the learners that could vote, if there is room for one.

        A promotion may wait while a voter is absent or a removal is pending, and zones may leave a place
        empty.
        """
        simulation, voters = self.simulation, set(configuration.voters)
        if (
            len(voters) >= simulation.scenario.max_voters
            or not voters <= {node.replica for node in nodes}
            or any(isinstance(item, Leave) for _, item in simulation.workload.unanswered())
            or any(node.parameters.zone for node in nodes)
        ):
            return []
        return [
            node
            for node in nodes
            if node.replica not in voters
            and not node.parameters.observer
            and not (node.parameters.volatile and configuration.durable)
        ]

    # -- excuses -----------------------------------------------------------------------------------

    def _excuse(self) -> str:
        """Return why the group cannot recover. Each cluster without an excuse must have recovered."""
        if self._overdue_stops():
            return ""
        members = self._members()
        uninitialized = members.pop(b"", [])
        if not members:
            return (
                "too few nodes remain to bootstrap"
                if self._has_too_few_nodes(uninitialized)
                else ""
            )
        excuses = {each: self._cluster_excuse(each, nodes) for each, nodes in members.items()}
        working = [cluster_id for cluster_id, excuse in excuses.items() if not excuse]
        if any(self._cluster_problem(each, members[each]) for each in working):
            return ""
        if sum(map(self._has_command, members)) > 1:
            return max(excuses.values()) or "several clusters have commands"
        return max(excuses.values()) if len(working) <= 1 else ""

    def _cluster_excuse(self, cluster_id: bytes, members: Collection[SimNode]) -> str:
        if any(self._must_reset(node) for node in members):
            return ""
        cluster, nodes = (
            self.simulation.ledger.cluster(cluster_id),
            list(self.simulation.nodes.values()),
        )
        if reason := why_stalled(cluster, nodes):
            return reason
        running = [node for node in nodes if node.up]
        has_rival = any(
            n.cluster_id != cluster_id and self._has_command(n.cluster_id) for n in running
        )
        durable = sum(not node.parameters.volatile for node in (members if has_rival else running))
        return "a restored cluster lacks members" if durable < cluster.awaited_members else ""

    # -- durability --------------------------------------------------------------------------------

    def _check_logs(self) -> None:
        """Require that every acknowledged command is committed once, and that all committed logs agree."""
        simulation = self.simulation
        ledger = simulation.ledger
        for name, index, payload in simulation.workload.acknowledged:
            entry = ledger.cluster(name).committed[index - 1]
            ledger.require(
                entry.payload == payload, Property.ACKNOWLEDGED, f"{payload!r} became {entry}"
            )
        for cluster in ledger.clusters.values():
            payloads = [e.payload for e in cluster.committed if e.kind is EntryKind.COMMAND]
            ledger.require(
                len(payloads) == len(set(payloads)),
                Property.ACKNOWLEDGED,
                f"{cluster.name} committed a command twice",
            )
        for node in simulation.nodes.values():
            if not node.up or not node.cluster_id:
                continue
            committed = ledger.cluster(node.cluster_id).committed
            for entry in node.entries(1, node.commit):
                if entry.sealed != committed[entry.index - 1].sealed:
                    ledger.fail(
                        Property.STATE_MACHINE_SAFETY,
                        f"{node.name} has {entry}, but {committed[entry.index - 1]} is committed",
                    )

    def _must_reset(self, node: SimNode) -> bool:
        """Return whether a node must reset: it has no commands, and its volatile quorum lost its state."""
        core = node.core
        if core is None or core.view.lost or node.store.hard_state.first_command:
            return False
        configuration = core.view.configuration
        running = {
            other.replica for other in self.simulation.nodes.values() if other.core is not None
        }
        peers = {replica.peer for replica in running}
        lost = [
            voter
            for voter in configuration.members
            if voter.role is Role.VOTER
            and voter.volatile
            and voter.replica not in running
            and voter.replica.peer in peers
        ]
        voters = len(configuration.voters)
        member = configuration.find(node.replica) is not None
        return member and voters - len(lost) <= voters // 2
