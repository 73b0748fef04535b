"""What may be destroyed without a quorum of good copies being gone.

Of every configuration that is in force somewhere, a majority of the voters keeps its disk. A disk that is
rolled back is the one fault that no replica can see by itself; it is rolled back only to where it had spoken
the same vote, and only while the others that hold all that is committed, and all that it has confirmed, are a
majority, since more is not promised of it.

What is kept in memory may go at any time, and nobody asks first: it is no good copy, and the disks have to do
without it. Only where there are none does a process that lives count as one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import reduce
from itertools import combinations
from typing import TYPE_CHECKING, Final

from mosaik.consensus.membership import durability
from mosaik.primitives.membership import Configuration, Role
from mosaik.testing.simulation.world.node import SimNode

if TYPE_CHECKING:
    from mosaik.testing.simulation.simulation import Simulation

__all__ = ["Budget"]


class Budget:
    """Tells which disk may be lost now."""

    def __init__(self, simulation: Simulation) -> None:
        self.simulation: Final = simulation

    def _bears(self, good: set[bytes], lost: Callable[[bytes], bool]) -> bool:
        """Whether the good disks are a majority of the voters, in every configuration in force somewhere.

        A learner whose disk is lost counts as a voter: the leader may make it one before it hears of that.
        A volatile learner of a durable group does not, since it is never promoted.
        """

        def voters(configuration: Configuration) -> set[bytes]:
            stores = (
                (member.replica.store, member.role)
                for member in configuration.members
                if durability.may_vote(configuration, member)
            )
            return {store for store, role in stores if role is Role.VOTER or lost(store)}

        electorates = list(map(voters, self._in_force()))
        return bool(electorates) and all(2 * len(good & each) > len(each) for each in electorates)

    def _in_force(self) -> list[Configuration]:
        found: list[Configuration] = []
        for node in self.simulation.nodes:
            core = node.core
            if core is not None and core.view.configuration.members:
                found.append(core.view.configuration)
            contents = node.disk.contents
            if contents is not None:
                found.extend(contents.configurations())
        return list(self._with_removals(found))

    def _with_removals(self, found: Sequence[Configuration]) -> Iterator[Configuration]:
        """These, and what they become when somebody is removed who was asked to go."""
        leaving = self.simulation.operator.leaving()
        for configuration in found:
            gone = [
                member.replica for member in configuration.members if member.replica.peer in leaving
            ]
            for count in range(len(gone) + 1):
                for some in combinations(gone, count):
                    yield reduce(Configuration.without, some, configuration)

    def _good(self, without: SimNode | None = None) -> set[bytes]:
        """The store ids of those whose disk holds all that they ever confirmed."""
        good: set[bytes] = set()
        in_memory = self.simulation.scenario.in_memory
        for node in self.simulation.nodes:
            contents = node.disk.contents
            if (
                node is without
                or node.left
                or node.disk.volatile != in_memory
                or contents is None
                or node.disk.tampered
                or node.suspect
            ):
                continue
            if node.terminated or contents.last < node.disk.owes:
                continue
            good.add(contents.hard_state.store)
        return good

    def may_end(self, node: SimNode) -> bool:
        """Whether a process may end by itself: what it held in memory is gone, and nobody may have a disk."""
        return not self.simulation.scenario.in_memory or self.may_lose(node)

    def may_shut_down(self, node: SimNode) -> bool:
        """Whether a node may close its group: after the goodbye the leader may remove its replica."""
        never_votes = node.disk.volatile and not self.simulation.scenario.in_memory
        return never_votes or self.may_lose(node)

    def may_lose(self, node: SimNode) -> bool:
        """Whether a majority of the voters still has its disk when this one's is gone."""
        good = self._good(node)
        return self._bears(good, lambda store: store not in good)

    def held_by_others(self, node: SimNode) -> bool:
        """Whether all that is committed is on a majority of the voters' disks without this one's.

        What this one has confirmed counts as committed: a leader whose own write is late may still count it.
        """
        chain = self.simulation.ledger.cluster(node.cluster_id).chain
        own = node.disk.contents
        if own is None or not chain:
            return False
        newest = own.tail if own.last > len(chain) else chain[-1]
        holding: set[bytes] = set()
        for other in self.simulation.nodes:
            contents = other.disk.contents
            if other is node or contents is None or other.disk.volatile:
                continue
            held = contents.entry(newest.index)
            if held is not None and held.checksum == newest.checksum:
                holding.add(contents.hard_state.store)
        return self._bears(holding, lambda store: store == node.replica.store)
