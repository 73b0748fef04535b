"""The recovery phase: the group must make progress again and must not have lost anything.

Theory of operation
-------------------
All faults end and every node runs. Within a bounded virtual time, each cluster must have a leader
that commits a new command, identical logs, and all its nodes as members. There are three
exceptions. Each is detected explicitly and counted:

- *lost quorum*: a majority of the voters of a configuration in use was wiped, lost its memory or
  left. Nothing can commit there again, and the remaining nodes must not bootstrap a rival cluster.
- *divergent*: several clusters contain commands. Each serves its own members.
- *too few nodes*: so many nodes left permanently that the rest are not allowed to bootstrap.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING

from mosaik.primitives.entry import EntryKind
from mosaik.primitives.membership import Configuration, Role
from tests.simulation.checks.violation import Property
from tests.simulation.core.node import SimNode

if TYPE_CHECKING:
    from tests.simulation.core.simulation import Simulation

__all__ = ["Recovery"]

#: Virtual seconds within which the group must recover. That may include replacing a dead voter,
#: several bootstrap proposals, and abandoning a cluster in order to join another.
TIMEOUT = 60.0
POLL_SECONDS = 0.5
#: Virtual seconds after which a stuck cluster is checked for the exceptions.
EXCEPTION_DELAY = 10.0


class Recovery:
    """The recovery phase of one run."""

    def __init__(self, simulation: Simulation) -> None:
        self.simulation = simulation
        #: By cluster id: the commit index that a probe command must exceed.
        self.probed: dict[bytes, int] = {}

    def run(self) -> None:
        """End the faults and run until the group has recovered.

        Raises:
            Violation: The group did not recover, or an acknowledged command is missing.
        """
        simulation = self.simulation
        simulation.faults.stop()
        deadline = simulation.now + TIMEOUT
        reason = "recovery was never checked"
        while reason and simulation.now < deadline:
            simulation.run_until(simulation.now + POLL_SECONDS)
            reason = self._problem()
            if (
                reason
                and simulation.now > deadline - TIMEOUT + EXCEPTION_DELAY
                and self._is_stuck_by_exception()
            ):
                reason = ""
            if reason:
                self._probe()
        simulation.ledger.require(not reason, Property.LIVENESS, f"after {TIMEOUT} s: {reason}")
        simulation.workload.require_all_answered(simulation.now)
        self._check_logs()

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
                if len(committed) > self.probed.get(cluster_id, len(committed)):
                    continue
                if view.commit_index == view.last_index and view.commit_index == len(committed):
                    self.probed.setdefault(cluster_id, len(committed))
                    self.simulation.step(node, (self.simulation.workload.submit(node, 1),))

    def _problem(self) -> str:
        """Return why the group has not recovered yet, or an empty string if it has."""
        members = self._members()
        if not members:
            return (
                "" if all(n.left for n in self.simulation.nodes.values()) else "no node is running"
            )
        cluster_ids = [cluster_id for cluster_id in members if cluster_id]
        if not cluster_ids and self._has_too_few_nodes(members[b""]):
            self.simulation.ledger.counts["too few nodes"] += 1
            return ""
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
        if len(cluster_ids) > 1:
            self.simulation.ledger.counts["divergent"] += 1
        return ""

    def _has_too_few_nodes(self, nodes: list[SimNode]) -> bool:
        initial_voters = [node for node in nodes if not node.parameters.observer]
        initial_voters = [
            node for node in initial_voters if not node.parameters.volatile
        ] or initial_voters
        return len(initial_voters) < self.simulation.scenario.expect

    def _has_command(self, cluster_id: bytes) -> bool:
        committed = self.simulation.ledger.cluster(cluster_id).committed
        return any(entry.kind is EntryKind.COMMAND for entry in committed)

    def _cluster_problem(self, cluster_id: bytes, nodes: list[SimNode]) -> str:
        ledger = self.simulation.ledger.cluster(cluster_id)
        views = [node.core.view for node in nodes if node.core is not None]
        leaders = [node for node in nodes if node.core is not None and node.core.view.is_leader]
        if len(leaders) != 1:
            return f"{ledger.name} has {len(leaders)} leaders"
        leader = leaders[0]
        assert leader.core is not None
        view = leader.core.view
        if cluster_id not in self.probed or len(ledger.committed) <= self.probed[cluster_id]:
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
        return ""

    # -- exceptions --------------------------------------------------------------------------------

    def _is_stuck_by_exception(self) -> bool:
        """Return whether every stuck cluster is covered by an exception, and all others have recovered."""
        members = self._members()
        stuck = {h for h, nodes in members.items() if h and self._has_lost_quorum(h, nodes)}
        commands = [
            cluster_id for cluster_id in members if cluster_id and self._has_command(cluster_id)
        ]
        divergent = len(commands) > 1
        if not stuck and not divergent:
            return False
        for cluster_id, nodes in members.items():
            if cluster_id and cluster_id not in stuck and self._cluster_problem(cluster_id, nodes):
                return False
        if len([h for h in members if h and h not in stuck]) > 1 and not divergent:
            return False
        self.simulation.ledger.counts["lost quorum" if stuck else "divergent"] += 1
        return True

    def _has_lost_quorum(self, cluster_id: bytes, nodes: list[SimNode]) -> bool:
        # A replica with a suspect tail is not part of any quorum until a leader has repaired it.
        present = {node.replica for node in nodes if not node.has_suspect_tail}

        def is_lost(configuration: Configuration) -> bool:
            voters = configuration.voters
            running = sum(1 for voter in voters if voter in present)
            return bool(voters) and running <= len(voters) // 2

        if any(self._must_reset(node) for node in nodes):
            return False
        views = [node.core.view for node in nodes if node.core is not None]
        known = [view.configuration for view in views if view.configuration.members]
        # Nodes that have only asked to join have no configuration, and no member is left to admit
        # them.
        return any(is_lost(configuration) for configuration in known) or (
            not known and cluster_id in self.simulation.ledger.clusters
        )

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
