"""A simulated human operator, who restarts or resets failed nodes and requests membership changes."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from mosaik.errors import (
    CorruptEntry,
    GroupTerminated,
    InvalidSnapshot,
    MosaikError,
    OutcomeUnknown,
    SnapshotUnavailable,
)
from mosaik.groups import Group
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.ids import PeerId
from mosaik.primitives.membership import Replica, configuration_codec
from tests.simulation.checks import Property
from tests.simulation.checks.read_lease import READ_LEASES
from tests.simulation.faults.budget import FaultBudget
from tests.simulation.workload.pending_calls import PendingCalls
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World

__all__ = ["Operator"]


class Operator:
    """An operator who follows the remedies in error messages and changes the membership.

    Attributes:
        hands_off: Whether failed nodes are left alone. It is set on quorum loss, when any store may
            contain the last copy of an entry.
    """

    def __init__(self, world: World, budget: FaultBudget, pending: PendingCalls) -> None:
        self.hands_off = False
        self._world: Final = world
        self._budget: Final = budget
        self._pending: Final = pending
        self._rng: Final = world.rng
        self._joiners = 0

    # -- failures -----------------------------------------------------------------------------------

    def on_terminated(self, node: SimNode, cause: BaseException | None) -> None:
        """Restart a node whose group failed. Wipe its disk first if the log is unusable."""
        if cause is None or self.hands_off:
            return  # the code that requests a termination also restarts the node
        unusable = (
            isinstance(cause, CorruptEntry | InvalidSnapshot | SnapshotUnavailable)
            or node.disk.contents is None
        )
        node.crash(persist_write=False)
        if unusable:
            node.disk.wipe()
        self._world.scheduler.after(self._rng.uniform(0.1, 2.0), node.start)

    def on_quarantined(self, node: SimNode) -> None:
        """Schedule the reset of a node that has detected a rollback of its disk."""
        reset = partial(self._reset_quarantined, node, node.store.hard_state.store)
        self._world.scheduler.after(self._rng.uniform(0.5, 2.0), reset)

    def _reset_quarantined(self, node: SimNode, store: bytes) -> None:
        contents = node.disk.contents
        if contents is None or contents.hard_state.store != store or self.hands_off:
            return  # the store has already been replaced, or must be kept
        if contents.hard_state.quarantine:
            node.crash(persist_write=False)
            node.disk.wipe()
            node.start()
        else:
            self.on_quarantined(node)  # the quarantine is not on disk yet, so look again later

    # -- membership changes -------------------------------------------------------------------------

    def _request(
        self,
        node: SimNode,
        name: str,
        call: Callable[[Group[Any, Any, Any]], Awaitable[object]],
        has_taken_effect: Callable[[], bool],
    ) -> bool:
        """Make an administrative call on a node. Return False if the node is not serving.

        The call may fail. If it succeeds, `has_taken_effect` must be true at that moment.
        """
        group, world = node.group, self._world
        if group is None or not node.is_serving:
            return False

        async def run() -> None:
            try:
                with self._pending.track(node, name):
                    await call(group)
            except MosaikError:
                return
            world.ledger.counts[f"confirmed: {name}"] += 1
            world.require(
                has_taken_effect(),
                Property.CONFIRMED_CHANGE,
                f"{node.name} confirmed a {name} that has not taken effect",
            )

        node.spawn(run)
        return True

    def transfer_leadership(self, record: Callable[[], None]) -> None:
        """Ask a leader to transfer its leadership."""
        leader = self._world.random_leader()
        if leader is None or leader.core is None:
            return
        cluster, term = self._world.ledger.cluster(leader.cluster_id), leader.core.view.term

        def has_moved() -> bool:
            if any(later > term for later in cluster.leaders):
                return True
            # An empty cluster may be abandoned during the call. Its successor starts at term 1.
            current = self._world.ledger.cluster(leader.cluster_id)
            return current is not cluster and any(
                each.replica.peer != leader.replica.peer for each in current.leaders.values()
            )

        if self._request(leader, "transfer", lambda group: group.transfer_leadership(), has_moved):
            record()

    def change_read_lease(self, record: Callable[[], None]) -> None:
        """Ask a random node to turn read leases on or off, or to change their duration."""
        node, seconds = self._world.random_node(), self._rng.choice(READ_LEASES)
        if node is None:
            return
        cluster_id, earlier = node.cluster_id, len(self._committed_leases(node)[:-1])

        def was_committed() -> bool:
            start = earlier if node.cluster_id == cluster_id else 0
            return seconds in self._committed_leases(node)[start:]

        if self._request(
            node, "read lease", lambda it: it.reconfigure(read_lease=seconds), was_committed
        ):
            record()

    def _committed_leases(self, node: SimNode) -> list[float]:
        """Return the duration of a read lease in each committed configuration of a node's cluster."""
        committed = self._world.ledger.cluster(node.cluster_id).committed
        payloads = (each.payload for each in committed if each.kind is EntryKind.CONFIG)
        return [configuration_codec.decode(each).read_lease for each in payloads]

    def leave(self, record: Callable[[], None]) -> None:
        """Make a random node leave the group. It later rejoins as a new replica."""
        node = self._world.random_node()
        if node is None or not node.is_serving or not self._budget.can_lose(node):
            return
        record()
        assert node.group is not None
        node.spawn(partial(self._leave, node, node.group))

    async def _leave(self, node: SimNode, group: Group[Any, Any, Any]) -> None:
        replica, cluster_id = node.replica, node.cluster_id
        while True:
            self._budget.expect_removal(node)
            if node.cluster_id:
                replica, cluster_id = node.replica, node.cluster_id
            try:
                with self._pending.track(node, "leave"):
                    await group.leave()
            except OutcomeUnknown:
                await asyncio.sleep(0.5)  # virtual time, before the retry
            except GroupTerminated as error:
                if error.__cause__ is not None or node.closing:
                    return
                break  # an earlier attempt took effect
            except MosaikError:
                return
            else:
                break
        self._require_not_member(node, replica, cluster_id)
        self._world.scheduler.soon(partial(self._restart_after_leave, node))

    def _require_not_member(self, node: SimNode, replica: Replica, cluster_id: bytes) -> None:
        """Require that the latest committed configuration does not contain a replica that has left."""
        cluster = self._world.ledger.cluster(cluster_id)
        if cluster.abandoned_for is not None:
            return  # A committed `ABANDON` entry ends every membership, without a new configuration.
        if cluster.dead:
            return  # So does a rejected proposal. `DEAD_PROPOSAL` checks that it never bootstraps.
        committed = cluster.committed
        latest = next((each for each in reversed(committed) if each.kind is EntryKind.CONFIG), None)
        self._world.require(
            latest is None or configuration_codec.decode(latest.payload).find(replica) is None,
            Property.CONFIRMED_CHANGE,
            f"{node.name} confirmed that it has left, but it is still a member in {latest}",
        )

    def _restart_after_leave(self, node: SimNode) -> None:
        self._world.trace(f"{node.name} has left")
        self._world.ledger.counts["leaves"] += 1
        node.crash(persist_write=True)
        node.disk.contents = None
        self._world.scheduler.after(self._rng.uniform(0.5, 3.0), node.start)

    def remove_member(self, record: Callable[[], None]) -> None:
        """Ask a random node to remove another one."""
        node, target = self._world.random_node(), self._world.random_node()
        if node is None or target is None or node is target or not self._budget.can_lose(target):
            return
        self._budget.expect_removal(target)
        if self.request_removal(node, target, lambda group, peer: group.remove(peer)):
            record()

    def request_removal(
        self,
        node: SimNode,
        target: SimNode,
        remove: Callable[[Group[Any, Any, Any], PeerId], Awaitable[None]],
    ) -> bool:
        """Ask `node` to remove `target`. Return False if `node` is not serving."""
        ledger, cluster_id, replica = self._world.ledger, node.cluster_id, target.replica
        committed = ledger.cluster(cluster_id).committed
        configs = [offset for offset, each in enumerate(committed) if each.kind is EntryKind.CONFIG]
        # The current configuration counts too: the target may not be a member yet, and may join later.
        start = configs[-1] if configs else 0

        def was_removed() -> bool:
            # A node that was still joining learns its cluster id only after the request.
            log = ledger.cluster(node.cluster_id).committed
            return any(
                configuration_codec.decode(entry.payload).find(replica) is None
                for entry in log[start if node.cluster_id == cluster_id else 0 :]
                if entry.kind is EntryKind.CONFIG
            )

        return self._request(
            node, "removal", lambda group: remove(group, target.peer_id), was_removed
        )

    def add_joiner(self, record: Callable[[], None]) -> None:
        """Start a new node, unless the scenario's limit has been reached."""
        scenario = self._world.scenario
        is_bootstrapped = any(each.bootstrapped for each in self._world.ledger.clusters.values())
        if not is_bootstrapped and len(self._world.nodes) + 1 >= 2 * scenario.initial_voters:
            return  # `bootstrap_expect` prevents a second cluster only if it is a majority of the nodes.
        if self._joiners < scenario.joiners:
            record()
            self._joiners += 1
            node = self._world.add_node()
            node.observer = self._joiners <= scenario.observers
            node.disk.volatile = self._joiners > scenario.joiners - scenario.volatile_nodes
            node.start()
