"""A second group on each node, which shares the connections of the simulated group.

It has real bonds but no log. It sends numbered messages of many sizes, closes its bonds and violates the
protocol. Its messages must arrive complete and in order, and the simulated group must not notice any of
it. With a second group on its nodes, the simulated group also becomes quiescent whenever it is idle.
"""

import asyncio
from collections import Counter
from collections.abc import Iterable
from typing import Any, Final

from mosaik.errors import ProtocolViolation
from mosaik.groups import ConsensusConfig, GroupConfig, GroupKey
from mosaik.machines import NoOp
from mosaik.primitives.ids import Digest, PeerId
from mosaik.replica.bonds.bond import Bond, BondEvent, BondTable
from mosaik.replica.bonds.interface import BondTermination
from mosaik.replica.bonds.mesh import Mesh
from mosaik.replica.bonds.schemas import SchemaCheck
from mosaik.replica.bonds.wire import RepairRequest, RepairResponse
from tests.simulation.checks import Property
from tests.simulation.world.node import SimNode
from tests.simulation.world.patches import FRAGMENT
from tests.simulation.world.world import World

__all__ = ["Companion"]

_KEY: Final = GroupKey.from_secret("the companion of a simulated group")
#: The mean time between two actions, in virtual seconds.
_PAUSE_SECONDS: Final = 2.0
#: The fraction of actions that close a bond, and the fraction that violate the protocol.
_CLOSE_RATE: Final = 0.1
_SIZES: Final = (0, 10, FRAGMENT, 5 * FRAGMENT)


class Companion:
    """The second group in one process. It is the `BondListener` of its mesh."""

    def __init__(self, world: World, node: SimNode) -> None:
        self._world = world
        self._bonds: Final = BondTable()
        self._sent: Counter[Bond] = Counter()
        self._received: Counter[Bond] = Counter()
        schemas = SchemaCheck([()], lambda: (b"", 1), auto_upgrade=True)
        groups: Any = node.groups  # `Groups` has no public way to run a mesh without a replica.
        # A shared configuration would keep the nodes of all earlier seeds alive.
        config = GroupConfig(_KEY, ConsensusConfig(), NoOp().signature())
        mesh = Mesh(groups._node, config, self._bonds, self, groups._shared.peering, schemas)

        def find_mesh(group_id: Digest) -> Mesh | None:
            return mesh if group_id == config.group_id else groups._find_mesh(group_id)

        groups._acceptor._find_mesh = find_mesh
        mesh.start()
        self._schedule()

    def _schedule(self) -> None:
        pause = self._world.rng.expovariate(1 / _PAUSE_SECONDS)
        asyncio.get_running_loop().call_later(pause, self._act)

    def _act(self) -> None:
        self._schedule()
        if self._bonds.is_empty:
            return
        rng = self._world.rng
        bond = rng.choice(list(self._bonds))
        for _ in range(3):
            self._sent[bond] += 1
            number = self._sent[bond]
            bond.send(RepairResponse(number, bytes([number % 256]) * rng.choice(_SIZES)))
        draw = rng.random()
        if draw < _CLOSE_RATE:
            bond.depart(str(self._sent[bond]))
        elif draw < 2 * _CLOSE_RATE:
            bond.send(RepairRequest(1))

    def on_message(self, bond: Bond, message: BondEvent) -> None:
        if isinstance(message, RepairRequest):
            raise ProtocolViolation("planted by the simulator")
        if isinstance(message, RepairResponse):
            self._received[bond] += 1
            self._world.ledger.counts["companion messages"] += 1
            number = self._received[bond]
            is_intact = message.first == number and set(message.entries) <= {number % 256}
            self._require(is_intact and len(message.entries) in _SIZES, f"message {number} differs")

    def on_unbonded(self, bond: Bond, termination: BondTermination) -> None:
        received = self._received.pop(bond, 0)
        self._sent.pop(bond, None)
        if termination.departed:
            self._require(termination.reason == str(received), "a goodbye overtook a message")

    def _require(self, condition: bool, problem: str) -> None:
        self._world.require(condition, Property.LIVENESS, f"on a shared connection, {problem}")

    @property
    def view(self) -> None:
        """Return None: this group has no log."""

    def member_peers(self) -> Iterable[PeerId]:
        return ()

    def wake(self) -> None:
        """Do nothing: this group has no driver."""

    def on_bonded(self, bond: Bond) -> None:
        """Do nothing: `_act` finds the bond in the table."""
