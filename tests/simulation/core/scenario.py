"""The parameters of a run: nodes, workload, faults and duration."""

import random
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from itertools import combinations

from mosaik import ConsensusConfig
from mosaik.consensus import Parameters
from tests.simulation.checks.read_lease import CLOCK_RATES, READ_LEASES
from tests.simulation.core.network import RELIABLE, LinkQuality

__all__ = [
    "FAULTS",
    "GROUP",
    "STORE_FAULTS",
    "NodePlan",
    "Scenario",
    "draw_scenario",
    "with_leases",
]

GROUP = bytes(range(32))
_PRODUCTION = ConsensusConfig().parameters(GROUP, volatile=False)

#: The fault types of a random scenario, with their relative frequency. A scenario can also name
#: "change settings", "change read lease", and those of `STORE_FAULTS`.
FAULTS: Mapping[str, int] = {
    "crash": 4,
    "crash leader": 4,
    "shutdown": 3,
    "partition": 3,
    "isolate leader": 26,
    "one-way partition": 2,
    "connection reset": 2,
    "pause": 2,
    "pause leader": 2,
    "slow disk": 2,
    "write failure": 1,
    "disk wipe": 1,
    "corrupt tail": 2,
    "leadership transfer": 2,
    "remove member": 1,
    "leave": 1,
    "join": 3,
    "corrupt snapshot": 2,
}
#: The faults after which a process reopens its store, or a store loses what it has acknowledged.
STORE_FAULTS: Mapping[str, int] = {
    "reopen": 6,
    "failed sync": 10,
    "power loss": 6,
    "lost applied entry": 4,
}


@dataclass(frozen=True)
class NodePlan:
    """The settings of one node.

    Attributes:
        joins_at: The virtual time of its first start, in seconds.
    """

    joins_at: float = 0.0
    observer: bool = False
    volatile: bool = False
    reluctance: int = 1
    zone: str = ""


@dataclass(frozen=True)
class Scenario:
    """The parameters of one run. All times are in virtual seconds.

    Attributes:
        nodes: The initial nodes. Faults may add joiners.
        expect: The value of `bootstrap_expect`.
        seconds: The duration of the fault phase.
        fault_every: Mean time between faults, or 0 for none.
        early_fault_every: Mean time between extra faults during the bootstrap, or 0 for none.
        faults: The relative frequency of each fault type.
        quality: The quality of the links during the fault phase.
        hidden: Pairs of nodes that are partitioned from each other until `hidden_until`.
        submit_every: Mean time between client requests.
        message_bytes, write_bytes, tail_entries, tail_bytes, window: See `Parameters`.
        joiners: Maximum number of nodes that join later.
        jitter: The jitter of the election timeout. Without it, votes split.
        delay: The value of `commit_delay` and `confirm_delay`.
        snapshot_every: The number of applied entries between two snapshots, or 0 for none.
        read_lease: The duration of a read lease at the start, or 0 for none.
        read_every: Mean time between additional reads at any node, or 0 for none.
        clock_rates: Each process draws the speed of its clock from these. If empty, clocks are exact.
        restored: The first node starts from a backup, as a new cluster that waits for `expect` members.
        heals_majority: After the faults, a bare majority must recover before the other nodes return.
    """

    nodes: tuple[NodePlan, ...] = (NodePlan(), NodePlan(), NodePlan())
    expect: int = 2
    seconds: float = 14.0
    fault_every: float = 1.5
    early_fault_every: float = 0.0
    faults: Mapping[str, int] = field(default_factory=lambda: FAULTS)
    quality: LinkQuality = RELIABLE
    hidden: tuple[tuple[int, int], ...] = ()
    hidden_until: float = 0.0
    submit_every: float = 0.15
    submit_from: float = 0.0
    message_bytes: int = 256 * 1024
    write_bytes: int = 1024 * 1024
    tail_entries: int = 16_384
    tail_bytes: int = 16 * 1024 * 1024
    window: int = 64
    max_voters: int = 5
    jitter: float = 0.5
    joiners: int = 2
    reset_on_state_loss: bool = False
    delay: float = 0.0
    snapshot_every: int = 0
    read_lease: float = 0.0
    read_every: float = 0.0
    clock_rates: tuple[float, ...] = ()
    restored: bool = False
    heals_majority: bool = False

    def parameters(self, plan: NodePlan) -> Parameters:
        """Return the parameters of a node, with timeouts that are shorter than the defaults."""
        return Parameters(
            group=GROUP,
            heartbeat_interval=0.25,
            election_timeout=1.0,
            election_timeout_jitter=self.jitter,
            bootstrap_delay=0.5,
            bootstrap_expect=self.expect,
            has_bootstrap_expect=self.restored,
            max_voters=self.max_voters,
            dead_voter_timeout=4.0,
            read_lease=self.read_lease,
            reluctance=plan.reluctance,
            zone=plan.zone,
            observer=plan.observer,
            volatile=plan.volatile,
            reset_on_state_loss=self.reset_on_state_loss,
            commit_delay=self.delay,
            confirm_delay=self.delay,
            window=self.window,
            window_bytes=self.window * self.message_bytes,
            message_bytes=self.message_bytes,
            write_bytes=self.write_bytes,
            tail_entries=self.tail_entries,
            tail_bytes=self.tail_bytes,
        )


def with_leases(scenario: Scenario, read_lease: float) -> Scenario:
    """Add read leases whose duration changes, frequent reads, and clocks of different rates."""
    weight = sum(scenario.faults.values()) // 3 + 1
    faults = {"change read lease": weight, "leadership transfer": weight, **scenario.faults}
    return replace(
        scenario, read_lease=read_lease, read_every=0.08, clock_rates=CLOCK_RATES, faults=faults
    )


def draw_scenario(rng: random.Random) -> Scenario:
    """Draw a random scenario."""
    count = rng.choice((3, 3, 3, 4, 5))
    quality = rng.choice(
        (
            LinkQuality(),
            LinkQuality(loss=0.01, duplicate=0.01, slow=0.01),
            LinkQuality(loss=0.05, duplicate=0.05, slow=0.1),
            LinkQuality(loss=0.2, duplicate=0.1, slow=0.2, slow_seconds=0.5),
        )
    )
    volatile = rng.random() < 0.1
    nodes = tuple(
        NodePlan(
            joins_at=rng.random() * 5 if rng.random() < 0.1 else 0.0,
            observer=at >= 3 and rng.random() < 0.3,
            volatile=volatile,
            reluctance=rng.choice((1, 1, 1, 2)),
        )
        for at in range(count)
    )
    hidden: tuple[tuple[int, int], ...] = ()
    expect = count // 2 + 1
    hidden_until = rng.uniform(1.0, 5.0)
    submit_from = 0.0
    pairs = list(combinations(range(count), 2))
    if rng.random() < 0.2:
        # Separate clusters bootstrap and meet later, usually before the first command.
        expect = rng.choice((1, 1, 1, 2))
        inside = rng.sample(range(count), rng.randrange(1, count))
        hidden = tuple(pair for pair in pairs if (pair[0] in inside) != (pair[1] in inside))
        submit_from = rng.choice((0.0, hidden_until, hidden_until + 4.0, hidden_until + 6.0))
    elif rng.random() < 0.1:
        # Overlapping proposals: a node that sees two proposers receives both.
        expect = 2
        hidden = tuple(pair for pair in pairs if rng.random() < 0.5)
    else:
        expect = rng.choice((1, 2, 3, 3, 3, 3, 3, expect))
    # A random subset of the fault types reaches more states than all of them at once (swarm
    # testing).
    faults = {name: weight for name, weight in FAULTS.items() if rng.random() < 0.6}
    faults["isolate leader"] = FAULTS["isolate leader"]
    if rng.random() < 0.35:
        faults |= STORE_FAULTS
    observers = sum(1 for node in nodes if node.observer)
    drawn = Scenario(
        nodes=nodes,
        expect=min(expect, count - observers),
        seconds=rng.uniform(12.0, 22.0),
        fault_every=rng.choice((0.8, 1.2, 1.8)),
        early_fault_every=rng.choice((0.0, 0.0, 0.1, 0.3)),
        faults=faults,
        quality=quality,
        hidden=hidden,
        hidden_until=hidden_until,
        submit_every=rng.choice((0.05, 0.1, 0.2)),
        submit_from=submit_from,
        message_bytes=rng.choice((100, 300, 256 * 1024)),
        write_bytes=rng.choice((1, 300, *[1024 * 1024] * 4)),
        tail_entries=rng.choice((4, 32, 16_384)),
        tail_bytes=rng.choice((200, 16 * 1024 * 1024)),
        window=rng.choice((1, 4, 64)),
        max_voters=rng.choice((3, 5, 5)),
        reset_on_state_loss=rng.random() < 0.5,
        snapshot_every=rng.choice((0, 0, 0, 1, 5, 30, 60, 100)),
        delay=rng.choice((0.0, _PRODUCTION.commit_delay, _PRODUCTION.confirm_delay)),
        restored=not volatile and rng.random() < 0.1,
        heals_majority=rng.random() < 0.4,
    )
    return with_leases(drawn, rng.choice(READ_LEASES)) if rng.random() < 0.25 else drawn
