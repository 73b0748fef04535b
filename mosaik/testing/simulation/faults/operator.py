"""Whoever runs the nodes: gives up a store that is spoilt, starts a node again, and asks for changes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from mosaik.errors import CorruptEntry, GroupTerminated, MosaikError, OutcomeUnknown
from mosaik.groups import Group
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.ids import PeerId
from mosaik.primitives.membership import Replica, configuration_codec
from mosaik.testing.simulation.checks import Property
from mosaik.testing.simulation.faults.budget import Budget
from mosaik.testing.simulation.world.node import SimNode

if TYPE_CHECKING:
    from mosaik.testing.simulation.simulation import Simulation

__all__ = ["Operator"]

#: Virtual seconds for which a removal may be under way after somebody asked for it.
_UNDER_WAY: Final = 10.0


class Operator:
    """Does what a replica's last words tell people to do, and asks for changes now and then."""

    def __init__(self, simulation: Simulation) -> None:
        self.simulation: Final = simulation
        self._budget: Final = Budget(simulation)
        self._chance: Final = simulation.chance
        self._newcomers = 0
        #: Until when a removal may still be under way, by peer.
        self._leaving: dict[bytes, float] = {}

    def ended(self, node: SimNode, cause: BaseException | None) -> None:
        """The group ended on a node: an operator looks at the reason and sets it right."""
        simulation = self.simulation
        if cause is None:
            return  # it left, which whoever asked for it handles
        if self._is_careful:
            return
        if isinstance(cause, CorruptEntry) or node.disk.contents is None:
            # What the message says: give the store up, and join as a new replica.
            node.crash(lands=False)
            node.disk.wipe()
        else:
            node.crash(lands=False)
        simulation.scheduler.after(self._chance.uniform(0.1, 2.0), node.start)

    @property
    def _is_careful(self) -> bool:
        """Too much was destroyed: with one more store given up, all may be gone that the others lack."""
        return self.simulation.quorum_loss.chosen

    def quarantined(self, node: SimNode) -> None:
        """A node's replica found that its disk was rolled back: an operator does what it says."""
        again = partial(self._start_over, node, node.store.hard_state.store)
        self.simulation.scheduler.after(self._chance.uniform(0.5, 2.0), again)

    def _start_over(self, node: SimNode, store: bytes) -> None:
        contents = node.disk.contents
        if contents is None or contents.hard_state.store != store or self._is_careful:
            return  # it has another one by now, or is to keep it
        if contents.hard_state.quarantine:
            node.crash(lands=False)
            node.disk.wipe()
            node.start()
        else:
            self.quarantined(
                node
            )  # its disk did not take that yet: who looks once may look too early

    # -- what is asked for now and then -----------------------------------------------------------

    def _ask(
        self,
        node: SimNode | None,
        request: Callable[[Group[Any, Any, Any]], Awaitable[object]],
        told: Callable[[], bool],
        what: str,
    ) -> bool:
        """Whether somebody could be asked for something; an application that is refused it goes on.

        Args:
            told: whether it is true when it is said to be done.
        """
        if node is None or not node.serving or node.loop is None or node.group is None:
            return False
        loop, group, simulation = node.loop, node.group, self.simulation

        async def ask() -> None:
            try:
                with simulation.waiting.asking(node, what):
                    await request(group)
            except MosaikError:
                return
            simulation.ledger.counts[f"told: {what}"] += 1
            with simulation.judging():
                simulation.ledger.require(
                    told(),
                    Property.CONFIRMED_CHANGE,
                    f"{node.name} says that this is done, and it is not: {what}",
                )

        loop.call_soon(lambda: loop.create_task(ask()))
        return True

    def transfer(self, happened: Callable[[], None]) -> None:
        """Leadership is handed over."""
        leader = self.simulation.any_leader()
        if leader is None or leader.core is None:
            return
        cluster_id, term = (
            self.simulation.ledger.cluster(leader.cluster_id),
            leader.core.view.term,
        )
        if self._ask(
            leader,
            lambda group: group.transfer_leadership(),
            lambda: any(led > term for led in cluster_id.leaders),
            "somebody else leads",
        ):
            happened()

    def leave(self, happened: Callable[[], None]) -> None:
        """A node leaves for good."""
        node = self.simulation.any_node()
        if node is None or not node.serving or not self._budget.may_lose(node):
            return
        happened()
        loop, group = node.loop, node.group
        assert loop is not None
        assert group is not None

        async def leave() -> None:
            replica, cluster_id = node.replica, node.cluster_id
            while True:
                self.leaves(node)
                if node.cluster_id:
                    replica, cluster_id = node.replica, node.cluster_id
                try:
                    with self.simulation.waiting.asking(node, "leaving"):
                        await group.leave()
                except OutcomeUnknown:
                    await asyncio.sleep(0.5)  # whoever is not told asks again
                except GroupTerminated as error:
                    if error.__cause__ is not None or node.closing:
                        return
                    break  # it was removed when nobody waited for that
                except MosaikError:
                    return
                else:
                    break
            self._require_out(node, replica, cluster_id)
            self.simulation.scheduler.soon(partial(self._gone, node))

        loop.call_soon(lambda: loop.create_task(leave()))

    def _require_out(self, node: SimNode, replica: Replica, cluster_id: bytes) -> None:
        """Who is told that it has left is no member by the newest committed configuration."""
        chain = self.simulation.ledger.cluster(cluster_id).chain
        newest = next((each for each in reversed(chain) if each.kind is EntryKind.CONFIG), None)
        with self.simulation.judging():
            self.simulation.ledger.require(
                newest is None or configuration_codec.decode(newest.payload).find(replica) is None,
                Property.CONFIRMED_CHANGE,
                f"{node.name} is told that it has left; {newest} names it",
            )

    def _gone(self, node: SimNode) -> None:
        """A node left. It may return, as somebody new."""
        self.simulation.note(f"{node.name} has left")
        self.simulation.ledger.counts["left"] += 1
        node.crash(lands=True)
        node.disk.contents = None
        self.simulation.scheduler.after(self._chance.uniform(0.5, 3.0), node.start)

    def remove(self, happened: Callable[[], None]) -> None:
        """A node removes another one."""
        node, other = self.simulation.any_node(), self.simulation.any_node()
        if (
            node is not None
            and other is not None
            and node is not other
            and self._budget.may_lose(other)
        ):
            self.leaves(other)
            if self.removes(node, other, lambda group, peer: group.remove(peer)):
                happened()

    def removes(
        self,
        node: SimNode,
        other: SimNode,
        remove: Callable[[Group[Any, Any, Any], PeerId], Awaitable[None]],
    ) -> bool:
        """Whether a node could be asked to remove another one."""
        cluster_id, gone = node.cluster_id, other.replica
        chain = self.simulation.ledger.cluster(cluster_id).chain
        changes = [number for number, each in enumerate(chain) if each.kind is EntryKind.CONFIG]
        # From the one in force on: who was no member yet needs not be removed, and may join a moment later.
        began = changes[-1] if changes else 0

        def is_gone() -> bool:
            # A newcomer is asked before it has joined, and learns only then of which group.
            chain = self.simulation.ledger.cluster(node.cluster_id).chain
            since = chain[began if node.cluster_id == cluster_id else 0 :]
            changes = (each for each in since if each.kind is EntryKind.CONFIG)
            return any(
                configuration_codec.decode(each.payload).find(gone) is None for each in changes
            )

        return self._ask(
            node, lambda group: remove(group, other.peer_id), is_gone, "a node is removed"
        )

    def leaves(self, node: SimNode, after: float = 0.0) -> None:
        """A node may be removed from now on, until some time after so many seconds."""
        self._leaving[node.peer] = self.simulation.scheduler.now + after + _UNDER_WAY

    def leaving(self) -> set[bytes]:
        """The peers that may be removed soon, because somebody asked for it."""
        now = self.simulation.scheduler.now
        return {peer for peer, until in self._leaving.items() if now < until}

    def newcomer(self, happened: Callable[[], None]) -> None:
        """Somebody new joins."""
        scenario = self.simulation.scenario
        if self._newcomers < scenario.joiners:
            happened()
            self._newcomers += 1
            node = self.simulation.add()
            node.observer = self._newcomers <= scenario.observers
            node.disk.volatile = self._newcomers > scenario.joiners - scenario.volatile
            node.start()
