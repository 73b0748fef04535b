"""The parameters of a simulation run: nodes, workload, fault rates and duration."""

import copy
import random
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from tests.simulation.checks.read_lease import CLOCK_RATES, READ_LEASES

__all__ = [
    "LEASE_FAULTS",
    "with_leases",
    "CLIENT_FAULTS",
    "FAULTS",
    "IDENTITY_FAULTS",
    "KEY_PERIODS",
    "RELIABLE",
    "WITNESS_FAULTS",
    "ZONE_FAULTS",
    "NetworkQuality",
    "Scenario",
    "draw_scenario",
    "with_coordination",
    "with_exceptions",
    "with_identities",
    "with_keys",
    "with_machine",
    "with_witnesses",
    "with_zones",
    "without_witnesses",
]

#: Every fault type, with the default mean time between two occurrences in virtual seconds.
#: The order determines what each seed draws.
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
    "slow leader disk": 20.0,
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
    "corrupt snapshot": 10.0,
}

#: The same for the faults of client processes, which exist only with `Scenario.coordination`.
CLIENT_FAULTS: Final[Mapping[str, float]] = {
    "client crash": 10.0,
    "client pause": 5.0,
    "client partition": 4.0,
    "client in minority": 12.0,
    "client slow link": 12.0,
    "client clock drift": 15.0,
    "client clock jump": 6.0,
}
#: The same for the faults that every scenario with `Scenario.leases` has.
LEASE_FAULTS: Final[Mapping[str, float]] = {
    "change read lease": 4.0,
    "leadership transfer": 8.0,
    "pause leader": 15.0,
    "suspend": 12.0,
    "clock drift": 8.0,
}
#: The same for the faults that every scenario with `Scenario.witnesses` has, except with coordination.
WITNESS_FAULTS: Final[Mapping[str, float]] = {"deposed leader": 12.0, "move": 15.0}
#: The same for the faults that every scenario with `Scenario.zones` has.
ZONE_FAULTS: Final[Mapping[str, float]] = {"join": 3.0, "learner departure": 15.0}
#: The same for the faults that every scenario with `Scenario.identities` has.
IDENTITY_FAULTS: Final[Mapping[str, float]] = {"new identity": 3.0}
#: The member faults that every scenario with coordination has, and those that it keeps if drawn.
_COORDINATION_FAULTS: Final = ("crash leader", "isolate leader", "pause leader", "clock jump")
_OPTIONAL_COORDINATION_FAULTS: Final = (
    *("crash", "power failure", "shutdown", "pause", "clock drift", "slow disk"),
    *("partition", "one-way partition", "slow network", "connection reset"),
    *("leadership transfer", "join", "slow leader disk", "change read lease", "learner departure"),
)

#: The periods of idempotency keys with `Scenario.key_limit`, in seconds. A group begins with the second.
KEY_PERIODS: Final = (1.0, 2.0, 5.0)
#: A node count that is larger than any simulated group.
_ALL_NODES: Final = 99


@dataclass(frozen=True)
class NetworkQuality:
    """The latency and the error rates of the simulated network.

    Attributes:
        delay_seconds: Minimum and maximum one-way delay.
        loss: Fraction of Raft messages that are dropped.
        duplicate: Fraction of Raft messages that are delivered twice.
        reorder: Fraction of Raft messages that are delivered out of order.
        reorder_seconds: Maximum extra delay of a reordered or duplicated message.
    """

    delay_seconds: tuple[float, float] = (0.0005, 0.005)
    loss: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    reorder_seconds: float = 0.5


#: A network that does not drop, duplicate or reorder messages.
RELIABLE: Final = NetworkQuality()


@dataclass(frozen=True)
class Scenario:
    """The parameters of one run. All times are in virtual seconds.

    Attributes:
        nodes: Number of nodes that start together. One more is added if fewer than three of them
            would be voters.
        joiners: Maximum number of nodes that join later.
        observers: Number of joiners that never vote.
        volatile_nodes: Number of initial nodes, and also of joiners, that keep their log in memory.
            If it is at least `nodes`, the whole group is volatile. Otherwise the group is durable
            and these nodes are learners.
        clients: Number of clients. Each has at most one call in flight.
        think_seconds: Mean time that a client waits between two calls.
        seconds: Minimum duration of the fault phase. The phase continues until `min_commands` and
            `min_faults` are reached.
        min_commands: Number of commands that must be acknowledged during the fault phase.
        min_faults: Number of faults that must be injected.
        faults: Mean time between two faults of each type, by name (see `FAULTS`). Types that are
            not listed are disabled.
        network: Quality of the network during the fault phase.
        max_voters: The group's voter limit. It is raised to `nodes` if it is lower, because every
            node that bootstraps the group votes.
        tail_entries: Number of recent entries that a replica caches in memory. It reads older
            entries from its store.
        small_batches: Limit writes and messages to a few entries. A light workload then splits
            into batches as a heavy one does.
        snapshot_entries: Mean number of entries between two snapshots. Each node draws its own policy
            around it, and a few take none. If it is 0, no node takes snapshots.
        lazy_snapshots: The map's snapshot reads the live state, so that commands must wait for it.
        forward_timeout: How long a node waits for a leader before it gives up on a command.
        split_bootstrap: Start with a partitioned network, and allow any node to bootstrap alone.
        lists_all: With `split_bootstrap`, the nodes list each other and set no `bootstrap_expect` instead.
        quorum_loss: Destroy data on a majority of the voters. The group must then stop serving
            instead of returning wrong results.
        corrupt_tails: With `quorum_loss`, corrupt the last entries instead of wiping the disks. The
            group may continue if those entries were never acknowledged.
        upgrades: Restart nodes with newer code, and sometimes with older code, during the faults.
        removals: The first release of a `Machine` has every addition. The next ones remove the enum member.
        exceptions: Send commands that change the state and then raise, and restart nodes with code
            that is fixed or broken again.
        coordination: Run `KeyValue` instead of `Map`. Each client is a process with a `Client`, and
            has several calls in flight. See `with_coordination`.
        companion: Run a second group on the same connections. The simulated group then becomes
            quiescent whenever it is idle.
        machine: Run a `Machine` instead of `Map`. See `with_machine`.
        leases: Use read leases, with more queries and clocks of different rates. See `with_leases`.
        read_lease: The duration that the nodes declare. With 0, only an operator turns leases on.
        witnesses: Run a worker beside each member, whose strong queries carry that member's term.
        zones: One letter for the zone of each node, in the order in which they start. See `with_zones`.
        identities: Restart nodes as new peers with empty disks. See `with_identities`.
        key_limit: Reuse idempotency keys that expire within seconds, with this many at most, and purge
            the group. With 0, keys have their default limits. See `with_keys`.
        recovers_under_load: Require recovery while the writes go on. See `under_load`.
        floods: Offer more commands than the group can apply, now and then. See `workload.floods`.
    """

    nodes: int = 3
    joiners: int = 2
    observers: int = 0
    volatile_nodes: int = 0
    clients: int = 6
    think_seconds: float = 0.4
    seconds: float = 30.0
    min_commands: int = 200
    min_faults: int = 5
    faults: Mapping[str, float] = field(default_factory=lambda: FAULTS)
    network: NetworkQuality = RELIABLE
    max_voters: int = 5
    tail_entries: int = 16_384
    small_batches: bool = False
    snapshot_entries: int = 0
    lazy_snapshots: bool = False
    forward_timeout: float = 1.0
    split_bootstrap: bool = False
    lists_all: bool = False
    quorum_loss: bool = False
    corrupt_tails: bool = False
    upgrades: bool = False
    removals: bool = False
    exceptions: bool = False
    coordination: bool = False
    companion: bool = False
    machine: bool = False
    leases: bool = False
    read_lease: float = 0.0
    witnesses: bool = False
    zones: str = ""
    identities: bool = False
    key_limit: int = 0
    recovers_under_load: bool = False
    floods: bool = False

    @property
    def has_map(self) -> bool:
        """Whether the group runs `Map`."""
        return not (self.coordination or self.machine)

    @property
    def clock_rates(self) -> tuple[float, float]:
        """The slowest and the fastest speed of a clock that drifts. Leases tolerate a ratio of 1.11."""
        if self.coordination:
            return (0.95, 1.05)
        return CLOCK_RATES if self.leases else (0.8, 1.25)

    @property
    def lease_wait(self) -> float:
        """The longest time for which a new leader may wait for read leases."""
        return max(READ_LEASES) if self.leases else 0.0

    @property
    def is_volatile(self) -> bool:
        """Whether every node keeps its log in memory.

        A split bootstrap always uses disks, because a node that bootstraps alone has the only copy
        of the entries that it acknowledges.
        """
        return self.volatile_nodes >= self.nodes and not self.split_bootstrap

    @property
    def initial_learners(self) -> int:
        """The number of volatile replicas that are present when a durable group bootstraps."""
        if self.split_bootstrap or self.is_volatile:
            return 0
        return min(self.volatile_nodes, (self.nodes - 1) // 2)

    @property
    def initial_voters(self) -> int:
        """The number of replicas that bootstrap the group."""
        return max(self.nodes - self.initial_learners, min(self.nodes, 3))

    def __post_init__(self) -> None:
        object.__setattr__(self, "max_voters", max(self.max_voters, self.nodes))


def draw_scenario(
    rng: random.Random, *, quorum_loss: bool = False, leases: bool = False, witnesses: bool = False
) -> Scenario:
    """Draw a random scenario.

    Each scenario enables a random subset of the fault types. That reaches more states than enabling
    all of them at once (Groce et al., "Swarm Testing", ISSTA 2012).

    Args:
        rng: The source of all random choices.
        quorum_loss: Draw a scenario that destroys data on a majority of the voters.
        leases: Draw one with read leases. Otherwise one in four has them.
        witnesses: Draw one with witnesses. Otherwise one in three has them.
    """
    low_latency = RELIABLE.delay_seconds
    network = NetworkQuality(
        delay_seconds=rng.choice((low_latency, low_latency, (0.001, 0.02))),
        loss=rng.choice((0.0, 0.0, 0.01, 0.05)),
        duplicate=rng.choice((0.0, 0.0, 0.01, 0.05)),
        reorder=rng.choice((0.0, 0.0, 0.02, 0.1)),
    )
    faults = {
        name: mean * rng.choice((0.5, 1.0, 2.0))
        for name, mean in FAULTS.items()
        if rng.random() < 0.7
    }
    # Always enabled, because they produce divergent logs, restarts, suspect tails and membership changes.
    for name in ("isolate leader", "torn write", "join"):
        faults.setdefault(name, FAULTS[name])
    drawn = Scenario(
        nodes=rng.choice((3, 3, 3, 3, 4, 5)),
        joiners=rng.choice((1, 2, 2)),
        observers=rng.choice((0, 0, 1)),
        clients=rng.choice((3, 4)),
        think_seconds=rng.choice((0.2, 0.4)),
        faults=faults,
        network=network,
        max_voters=rng.choice((3, 5, 5)),
        tail_entries=rng.choice((24, 24, 16_384)),
        small_batches=rng.random() < 0.3,
        split_bootstrap=rng.random() < 0.1,
        quorum_loss=quorum_loss,
        corrupt_tails=quorum_loss and rng.random() < 0.5,
        volatile_nodes=0 if quorum_loss else rng.choice((0, 0, 0, 0, 0, 0, 1, 2, 2, _ALL_NODES)),
        snapshot_entries=rng.choice((0, 15, 30, 60)),
        companion=rng.random() < 0.4,
    )
    has_exceptions = rng.random() < 0.2 and not (quorum_loss or drawn.is_volatile)
    has_leases, read_lease = rng.random() < 0.25, rng.choice(READ_LEASES)
    if leases or has_leases:
        drawn = with_leases(drawn, read_lease)
    # This draw has a stream of its own, so that a seed `without_witnesses` makes the same later draws.
    if witnesses or random.Random(copy.copy(rng).random()).random() < 1 / 3:
        drawn = with_witnesses(drawn)
    key_rng = random.Random(f"keys {copy.copy(rng).random()}")  # So has this one.
    if key_rng.random() < 1 / 3 and not quorum_loss:
        drawn = with_keys(drawn, key_rng)
    load_rng = random.Random(f"load {copy.copy(rng).random()}")  # And this one.
    drawn = replace(drawn, recovers_under_load=load_rng.random() < 1 / 3 and not quorum_loss)
    flood_rng = random.Random(f"floods {copy.copy(rng).random()}")  # And this one.
    drawn = replace(drawn, floods=flood_rng.random() < 1 / 6 and not quorum_loss)
    list_rng = random.Random(f"list {copy.copy(rng).random()}")  # And this one.
    drawn = replace(drawn, lists_all=drawn.split_bootstrap and list_rng.random() < 1 / 2)
    lazy_rng = random.Random(f"lazy {copy.copy(rng).random()}")  # And this one.
    drawn = replace(drawn, lazy_snapshots=lazy_rng.random() < 1 / 4)
    return with_exceptions(drawn) if has_exceptions else drawn


def with_keys(drawn: Scenario, rng: random.Random) -> Scenario:
    """Add the reuse of keys. With the lower limits, scopes fill up."""
    return replace(drawn, key_limit=rng.choice((10, 15, 100)))


def with_leases(drawn: Scenario, read_lease: float) -> Scenario:
    """Add read leases, which an operator turns on and off, and makes shorter and longer."""
    faults = {**drawn.faults, **LEASE_FAULTS}
    return replace(drawn, leases=True, read_lease=read_lease, faults=faults)


def with_witnesses(drawn: Scenario) -> Scenario:
    """Add workers, and the faults after which wrong evidence would give them a stale read."""
    return replace(drawn, witnesses=True, faults={**drawn.faults, **WITNESS_FAULTS})


def without_witnesses(drawn: Scenario) -> Scenario:
    """Undo `with_witnesses`."""
    faults = {name: mean for name, mean in drawn.faults.items() if name not in WITNESS_FAULTS}
    return replace(drawn, witnesses=False, faults=faults)


def with_zones(drawn: Scenario, rng: random.Random) -> Scenario:
    """Add zones, mostly with too many of the first voters in one, and learners that come and go."""
    return replace(
        drawn,
        zones=rng.choice(("aabcbc", "aaabcc", "abcabc", "abacba", "aabcd", "aab")),
        joiners=max(drawn.joiners, 6 - drawn.nodes),
        max_voters=rng.choice((3, 3, 5)),
        faults={**drawn.faults, **ZONE_FAULTS},
    )


def with_identities(drawn: Scenario, rng: random.Random) -> Scenario:
    """Add restarts under new identities. About half of the groups are volatile."""
    is_volatile = rng.random() < 0.6 and not (drawn.exceptions or drawn.quorum_loss)
    return replace(
        drawn,
        identities=True,
        volatile_nodes=_ALL_NODES if is_volatile else drawn.volatile_nodes,
        faults={**drawn.faults, **IDENTITY_FAULTS},
    )


def with_exceptions(drawn: Scenario) -> Scenario:
    """Add commands that raise. The group is durable, because a fix needs a restart of every node."""
    return replace(drawn, exceptions=True, volatile_nodes=0)


def with_machine(drawn: Scenario) -> Scenario:
    """Turn a scenario into one with a `Machine`, upgrades and snapshots. It keeps every fault."""
    return replace(
        drawn,
        machine=True,
        upgrades=True,
        exceptions=False,
        think_seconds=0.4,
        seconds=20.0,
        min_commands=120,
        snapshot_entries=drawn.snapshot_entries or 10,
    )


def with_coordination(drawn: Scenario) -> Scenario:
    """Turn a scenario into one with real clients, frequent snapshots and no loss of data on disks."""
    faults = {
        name: mean for name, mean in drawn.faults.items() if name in _OPTIONAL_COORDINATION_FAULTS
    }
    faults |= {name: drawn.faults.get(name, FAULTS[name]) for name in _COORDINATION_FAULTS}
    return replace(
        drawn,
        coordination=True,
        key_limit=0,
        floods=False,
        exceptions=False,
        faults={**faults, **CLIENT_FAULTS},
        think_seconds=0.4,
        seconds=15.0,
        min_commands=120,
        snapshot_entries=drawn.snapshot_entries // 2 or 10,
        volatile_nodes=0,
        split_bootstrap=False,
        lists_all=False,
    )
