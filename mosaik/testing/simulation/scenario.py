"""What a simulation is given: who there is, how bad the world is, and for how long."""

from __future__ import annotations

import random
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from mosaik.testing.simulation.world.network import PERFECT, NetworkQuality

__all__ = ["FAULTS", "Scenario", "draw"]

#: What may happen, and after how many seconds on average; a seed draws a rate of its own for each.
FAULTS: Final[Mapping[str, float]] = {
    "crash": 12.0,
    "crash leader": 15.0,
    "power failure": 60.0,
    "shutdown": 30.0,
    "torn write": 6.0,
    "partition": 20.0,
    "isolate leader": 8.0,
    "one-way partition": 25.0,
    "slow network": 25.0,
    "connection reset": 15.0,
    "pause": 20.0,
    "pause leader": 20.0,
    "clock drift": 30.0,
    "clock jump": 30.0,
    "slow disk": 20.0,
    "sync failure": 20.0,
    "disk full": 30.0,
    "bit flip": 40.0,
    "corrupt tail": 14.0,
    "corrupt config change": 20.0,
    "disk wipe": 40.0,
    "disk rollback": 40.0,
    "lost writes": 40.0,
    "leadership transfer": 15.0,
    "leave": 40.0,
    "remove member": 40.0,
    "join": 20.0,
}

#: More than there can be.
_ALL: Final = 99


@dataclass(frozen=True)
class Scenario:
    """One run.

    Attributes:
        nodes: how many start together; one more if fewer than three of them would be voters.
        joiners: at most so many join later.
        observers: how many of these never vote.
        volatile: how many of the last nodes keep their log in memory, and how many of the last joiners.
            With as many as ``nodes`` the group is volatile. Otherwise it is durable, and these are learners.
        clients: how many ask, each one thing at a time.
        think_seconds: mean pause of a client between an answer and the next question.
        seconds: the least virtual time that faults and load last; longer until there were enough of both.
        commands, min_faults: how many are enough.
        faults: by name, the mean seconds between two of the kind; one that is not named does not happen.
        quality: of the wires, while faults last.
        max_voters: of the group; as many as found it, if these are more, since every founder votes.
        tail_entries: how many of the newest entries a replica keeps in memory; it reads older ones from its
            store.
        pieces: writes and messages hold a few entries, as if the load were large.
        apart: at first nobody sees everybody, and any node may found a history by itself.
        quorum_loss: the faults destroy more than the group can stand: a majority of the voters' disks. It must
            refuse from then on.
        corrupt_tails: it is the newest entries on these disks, so that the group may go on if nobody was told of them.
    """

    nodes: int = 3
    joiners: int = 2
    observers: int = 0
    volatile: int = 0
    clients: int = 6
    think_seconds: float = 0.4
    seconds: float = 30.0
    min_commands: int = 200
    min_faults: int = 5
    faults: Mapping[str, float] = field(default_factory=lambda: FAULTS)
    quality: NetworkQuality = PERFECT
    max_voters: int = 5
    tail_entries: int = 16_384
    pieces: bool = False
    apart: bool = False
    quorum_loss: bool = False
    corrupt_tails: bool = False

    @property
    def in_memory(self) -> bool:
        """Nobody has a disk. Whoever may found a history by himself has one: nobody else would hold what he
        acknowledges."""
        return self.volatile >= self.nodes and not self.apart

    @property
    def initial_learners(self) -> int:
        """How many volatile replicas are present when a durable group is bootstrapped."""
        return 0 if self.apart or self.in_memory else min(self.volatile, (self.nodes - 1) // 2)

    @property
    def initial_voters(self) -> int:
        """How many replicas bootstrap the group."""
        return max(self.nodes - self.initial_learners, min(self.nodes, 3))

    def __post_init__(self) -> None:
        object.__setattr__(self, "max_voters", max(self.max_voters, self.nodes))


def draw(chance: random.Random, *, quorum_loss: bool = False) -> Scenario:
    """A scenario by chance."""
    quality = NetworkQuality(
        seconds=chance.choice((NetworkQuality().seconds, NetworkQuality().seconds, (0.001, 0.02))),
        loss=chance.choice((0.0, 0.0, 0.01, 0.05)),
        duplicate=chance.choice((0.0, 0.0, 0.01, 0.05)),
        overtaken=chance.choice((0.0, 0.0, 0.02, 0.1)),
    )
    # Fewer kinds of faults at a time reach further than all of them together ("swarm testing").
    faults = {
        name: mean * chance.choice((0.5, 1.0, 2.0))
        for name, mean in FAULTS.items()
        if chance.random() < 0.7
    }
    # Without these a seed shows little: divergent logs, restarts, tails that nobody can vouch for.
    for name in ("isolate leader", "torn write", "join"):
        faults.setdefault(name, FAULTS[name])
    return Scenario(
        nodes=chance.choice((3, 3, 3, 3, 4, 5)),
        joiners=chance.choice((1, 2, 2)),
        observers=chance.choice((0, 0, 1)),
        clients=chance.choice((3, 4)),
        think_seconds=chance.choice((0.2, 0.4)),
        faults=faults,
        quality=quality,
        max_voters=chance.choice((3, 5, 5)),
        tail_entries=chance.choice((24, 24, 16_384)),
        pieces=chance.random() < 0.3,
        apart=chance.random() < 0.1,
        quorum_loss=quorum_loss,
        corrupt_tails=quorum_loss and chance.random() < 0.5,
        volatile=0 if quorum_loss else chance.choice((0, 0, 0, 0, 0, 0, 1, 2, 2, _ALL)),
    )
