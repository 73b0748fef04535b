"""A planted bug that the simulator must detect."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Final

from tests.planting import Bug, Patches, Plant, register
from tests.simulation import Property, Scenario

#: The `min_commands` of scenarios with extra faults, which leave the group less time to serve.
MIN_COMMANDS: Final = 120

short_machine_run: Final = partial(
    Scenario, machine=True, upgrades=True, clients=2, seconds=4.0, min_commands=0, min_faults=0
)


@dataclass(frozen=True)
class SimulatedBug(Bug):
    """One planted bug, and the runs that must detect it.

    Attributes:
        detected_by: One of these properties must be violated.
        seeds: The violation usually occurs within this many seeds.
        scenario: Replaces the scenario that each seed draws.
        faults: Overrides the mean seconds between faults of these types.
        clients: Overrides the number of clients.
        snapshots: If False, no node takes snapshots.
        quorum_loss: Use scenarios that destroy data on a majority of the voters.
        corrupt_tails: The quorum loss corrupts log tails instead of wiping disks.
        upgrades: Use scenarios that upgrade the nodes' code.
        coordination: Use scenarios with real clients of a `KeyValue` group.
        exceptions: Use scenarios with commands that raise.
        machine: Use scenarios with a `Machine`.
        leases: Use scenarios with read leases.
        witnesses: Use scenarios with witnesses. The runs of other bugs have none.
        keys: Use scenarios that reuse idempotency keys. No other bug runs in one.
        ignored: Properties that would detect the bug earlier. They are disabled to show its
            consequence.
    """

    detected_by: frozenset[Property]
    seeds: int
    scenario: Scenario | None
    faults: Mapping[str, float]
    clients: int | None
    snapshots: bool
    quorum_loss: bool
    corrupt_tails: bool
    upgrades: bool
    coordination: bool
    exceptions: bool
    machine: bool
    leases: bool
    witnesses: bool
    keys: bool
    ignored: frozenset[Property]


def bug(
    *detected_by: Property,
    seeds: int,
    scenario: Scenario | None = None,
    faults: Mapping[str, float] | None = None,
    clients: int | None = None,
    snapshots: bool = True,
    quorum_loss: bool = False,
    corrupt_tails: bool = False,
    upgrades: bool = False,
    coordination: bool = False,
    exceptions: bool = False,
    machine: bool = False,
    leases: bool = False,
    witnesses: bool = False,
    keys: bool = False,
    ignored: Iterable[Property] = (),
) -> Callable[[Plant], Plant]:
    """Register a planted bug under the name of its function. See `SimulatedBug` for the arguments."""

    def decorate(plant: Plant) -> Plant:
        patches = Patches(plant)
        register(
            SimulatedBug(
                name=patches.name,
                changes=(patches,),
                detected_by=frozenset(detected_by),
                seeds=seeds,
                scenario=scenario,
                faults=faults or {},
                clients=clients,
                snapshots=snapshots,
                quorum_loss=quorum_loss,
                corrupt_tails=corrupt_tails,
                upgrades=upgrades,
                coordination=coordination,
                exceptions=exceptions,
                machine=machine,
                leases=leases,
                witnesses=witnesses,
                keys=keys,
                ignored=frozenset(ignored),
            )
        )
        return plant

    return decorate
