"""More is destroyed than a group can bear: it has to stop, and must not answer wrongly."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from mosaik.primitives.membership import Replica
from mosaik.testing.simulation.checks import Property
from mosaik.testing.simulation.world.node import SimNode

if TYPE_CHECKING:
    from mosaik.testing.simulation.simulation import Simulation

__all__ = ["Beyond"]

#: Virtual seconds for which one voter hears nothing before the newest entries of the others rot.
_LAG: Final = 1.2
#: After so many virtual seconds the other faults end, if there are still too few voters. Two voters stop
#: whenever one of them is struck, and a storm may leave them no time to promote a third.
_CALM_AT: Final = 60.0


class Beyond:
    """Destroys what a majority of the voters holds, once: their disks, or the newest entries on them.

    Attributes:
        chosen: whether it is settled who is struck; from then on no other store may be given up.
    """

    def __init__(self, simulation: Simulation) -> None:
        self.simulation: Final = simulation
        self.chosen = False
        self._chance: Final = simulation.chance
        self._destroyed_at: int | None = None
        self._refused_before = 0

    @property
    def struck(self) -> bool:
        """Whether it has been done. A group may have too few voters for a while."""
        return self._destroyed_at is not None

    def begin(self) -> None:
        """Chooses when."""
        self.simulation.scheduler.at(self._chance.uniform(10.0, 20.0), self._strike)

    def _strike(self) -> None:
        """A majority of the voters is struck at once, and at least one is left."""
        leader = self.simulation.any_leader()
        core = leader.core if leader is not None else None
        named = core.view.configuration.voters if core is not None else ()
        # One that was reborn since holds nothing that could be left.
        voters = [node for node in self.simulation.nodes if _replica_on(node) in named]
        if len(named) < 3 or len(voters) < len(named):
            if self.simulation.faults.active and self.simulation.scheduler.now >= _CALM_AT:
                self.simulation.faults.stop()
            self.simulation.scheduler.after(0.5, self._strike)
            return
        self.chosen = True
        # Whoever is left stays there: nodes that met nobody who knows of the history would be right to begin
        # another one.
        self.simulation.faults.stop()
        if self.simulation.scenario.corrupt_tails:
            self._leave_behind(voters)
        else:
            self._wipe(self._chance.sample(voters, len(voters) // 2 + 1))

    def _wipe(self, struck: list[SimNode]) -> None:
        for node in struck:
            node.crash(lands=False)
            node.disk.wipe()
            self._return_soon(node)
        self._destroyed("a majority of the disks is gone")

    def _leave_behind(self, voters: list[SimNode]) -> None:
        """One voter hears nothing for a while, and then the others lose what they committed without it."""
        one, wires = self._chance.choice(voters), self.simulation.wires
        others = [node.peer for node in self.simulation.nodes if node is not one]
        repair = wires.sever([one.peer], others, one_way=False)

        def rot() -> None:
            for node in voters:
                if node is not one:
                    node.crash(lands=True)
                    self.simulation.faults.rot(node)
                    self._return_soon(node)
            repair()
            self._destroyed("the newest entries of a majority rot")

        self.simulation.scheduler.after(_LAG, rot)

    def _return_soon(self, node: SimNode) -> None:
        self.simulation.scheduler.after(self._chance.uniform(0.05, 3.0), node.start)

    def _destroyed(self, what: str) -> None:
        self._destroyed_at = self.simulation.clients.asked
        self.simulation.note(f"fault: {what}")

    def healed(self) -> None:
        """Everything that can run does, and clients ask it."""
        self._refused_before = self._refused

    @property
    def _refused(self) -> int:
        counts = self.simulation.ledger.counts
        return sum(count for name, count in counts.items() if name.startswith("refused: "))

    def require_refusal(self) -> None:
        """No command was acknowledged that was asked for after too much was destroyed, and whoever asked was
        told so. What had been asked for before may have been confirmed by messages that were still under way.

        Where entries rot it depends on which: if nobody was told of these, the group may go on without them.
        That it lost no others is for the rules that hold at any time.

        Raises:
            Violation: something was acknowledged, or nobody was told anything.
        """
        simulation = self.simulation
        before = self._destroyed_at
        simulation.ledger.require(
            before is not None, Property.LIVENESS, "too little was destroyed to see anything"
        )
        if simulation.scenario.corrupt_tails:
            return
        simulation.ledger.require(
            self._refused > self._refused_before or not any(n.serving for n in simulation.nodes),
            Property.STOPS_ON_QUORUM_LOSS,
            "nobody who asked afterwards was refused by a typed error",
        )
        acknowledged = simulation.clients.answers.acknowledged_after(before or 0)
        simulation.ledger.require(
            not acknowledged,
            Property.STOPS_ON_QUORUM_LOSS,
            f"{acknowledged} commands were acknowledged that were asked for after a majority of the voters' "
            "disks was gone",
        )


def _replica_on(node: SimNode) -> Replica | None:
    """The replica that a node's disk holds."""
    if node.disk.contents is None:
        return None
    hard = node.disk.contents.hard_state
    return Replica(node.peer, hard.store, hard.incarnation)
