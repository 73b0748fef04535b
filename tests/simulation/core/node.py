"""One simulated node: a consensus core and its disk."""

import math
import random
from collections.abc import Sequence

from msgspec.structs import replace

from mosaik.consensus import Consensus, Effects, Input, Parameters, Persist
from mosaik.primitives.hard_state import LogId
from tests.simulation.checks import MonitoredNode, PlainStore
from tests.simulation.checks.ledger import ClusterLedger
from tests.simulation.checks.snapshot import expected_metadata
from tests.simulation.core.contacts import Contacts

__all__ = ["SimNode"]


class SimNode(MonitoredNode):
    """A node, running or not.

    Attributes:
        bonds: The peers that this node considers connected.
        writing: The write in flight.
        paused: Whether inputs are queued until the node resumes.
        left: Whether it has left the group permanently, or has stopped with an error.
        applied: The last index that the process applied before it last reopened its store, or 0.
        holders: The nodes whose stores have had that entry ever since.
        contacts: What its core has heard from the other replicas.
        clock_rate: The speed of its monotonic clock.
    """

    def __init__(self, name: str, peer: bytes, parameters: Parameters, store: PlainStore) -> None:
        super().__init__(name, peer, store)
        self.parameters = parameters
        self.bonds: set[bytes] = set()
        self.writing: Persist | None = None
        self.paused = False
        self.left = False
        self.applied = 0
        self.holders: list[SimNode] = []
        self.contacts = Contacts()
        self.queued: list[Input] = []
        self.wake_at = float("inf")
        self.deadline = float("inf")
        self.disk_seconds = (0.001, 0.01)
        self.clock_ms = 0
        self.clock_rate = 1.0

    @property
    def up(self) -> bool:
        return self.core is not None

    def clock(self, now: float) -> float:
        """Return what the monotonic clock reads at a virtual time."""
        return now * self.clock_rate

    def time_of(self, reading: float) -> float:
        """Return the virtual time at which the monotonic clock has reached a reading."""
        time = reading / self.clock_rate
        return time if self.clock(time) >= reading else math.nextafter(time, math.inf)

    def start(self, now: float, rng: random.Random, cluster: ClusterLedger | None = None) -> None:
        """Start a core on the current disk contents. It needs its `cluster` if it has applied entries."""
        self.generation += 1
        self.contacts = Contacts()
        keep = rng.choice((0, 1, 8, 1000))
        recovered = self.store.recovered(self.peer, keep)
        if cluster is not None:
            last = cluster.committed[self.applied - 1]
            recovered = replace(
                recovered,
                applied=LogId(last.term, last.index, last.checksum),
                applied_metadata=expected_metadata(cluster, last.index),
            )
        self.core = Consensus(
            self.parameters, recovered, random.Random(rng.random()), self.clock(now)
        )
        self.clock_ms = rng.randrange(10_000)
        self.wake_at = float("inf")
        self.cluster_id, self.commit = self.store.hard_state.cluster_id, 0

    def stop(self) -> Persist | None:
        """Stop the process and return the write that was in flight."""
        writing, self.writing = self.writing, None
        self.core = None
        self.paused = False
        self.bonds = set()
        self.queued = []
        return writing

    def step(self, inputs: Sequence[Input], now: float) -> Effects:
        """Step the core."""
        assert self.core is not None
        self.contacts.record(inputs, self.clock(now))
        return self.core.step(inputs, self.clock(now), int(now * 1000) + self.clock_ms)
