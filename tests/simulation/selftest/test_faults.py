"""Faults take effect as described, and stay within what a correct group can survive."""

from dataclasses import replace
from types import SimpleNamespace
from typing import cast

import pytest

from mosaik.primitives.entry import EntryKind, seal
from mosaik.primitives.hard_state import HardState
from mosaik.primitives.membership import Configuration, Member, Replica, Role
from tests.simulation import Scenario, Simulation, run_seed
from tests.simulation.checks import Ledger, PlainStore
from tests.simulation.faults import split_bootstrap
from tests.simulation.faults.budget import FaultBudget
from tests.simulation.runner import scenario_for_seed
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World


def test_budget_counts_lost_learner_as_voter(monkeypatch: pytest.MonkeyPatch) -> None:
    """The only voter may promote it before learning of the loss. No election could succeed then."""
    stores = [bytes([number]) * 16 for number in range(3)]
    roles = (Role.VOTER, Role.LEARNER, Role.LEARNER)
    members = [
        Member(Replica(store * 2, store, 0), role)
        for store, role in zip(stores, roles, strict=True)
    ]
    budget = FaultBudget(cast("World", None))
    monkeypatch.setattr(budget, "_possible_configurations", lambda: [Configuration(tuple(members))])

    assert budget._is_quorum(set(stores), lambda store: store not in stores)
    assert not budget._is_quorum(set(stores[:2]), lambda store: store not in stores[:2])


@pytest.mark.parametrize("third_copy", ["durable", "missing", "volatile"])
@pytest.mark.parametrize(("committed", "acknowledged"), [(1, 2), (2, 1)])
def test_budget_allows_rollback_only_if_other_disks_have_acknowledged_entries(
    monkeypatch: pytest.MonkeyPatch, committed: int, acknowledged: int, third_copy: str
) -> None:
    """A leader whose own write is slow commits the entry later, and counts the disk that lost it."""
    first = seal(EntryKind.NOOP, 1, 1, 0, b"", 0)
    second = seal(EntryKind.COMMAND, 2, 1, 0, b"", first.checksum)
    ledger = Ledger()
    ledger.cluster(b"cluster").committed.extend([first, second][:committed])
    nodes: list[SimpleNamespace] = []
    for number, length in enumerate((acknowledged, 2, 1 if third_copy == "missing" else 2)):
        contents = PlainStore(bytes([number]))
        contents.entries = [first, second][:length]
        disk = SimpleNamespace(contents=contents, volatile=number == 2 and third_copy == "volatile")
        replica = Replica(b"peer", bytes([number]), 0)
        nodes.append(SimpleNamespace(disk=disk, cluster_id=b"cluster", replica=replica))
    budget = FaultBudget(cast("World", SimpleNamespace(nodes=nodes, ledger=ledger)))
    configuration = Configuration(tuple(Member(node.replica, Role.VOTER) for node in nodes))
    monkeypatch.setattr(budget, "_possible_configurations", lambda: [configuration])

    assert budget.is_replicated_elsewhere(cast("SimNode", nodes[0])) is (third_copy == "durable")


@pytest.mark.parametrize(
    ("cluster_id", "last", "merged"),
    [(b"cluster", 7, True), (b"cluster", 0, False), (b"another", 7, False)],
)
def test_split_bootstrap_ends_only_when_every_disk_has_entries_of_one_cluster(
    cluster_id: bytes, last: int, merged: bool
) -> None:
    """A node without entries may still bootstrap alone. Two clusters with commands would never merge."""
    nodes: list[SimpleNamespace] = []
    for on_disk, length in ((b"cluster", 7), (cluster_id, last)):
        store = SimpleNamespace(hard_state=HardState(cluster_id=on_disk), last=length)
        nodes.append(SimpleNamespace(cluster_id=b"cluster", is_serving=True, store=store))

    assert split_bootstrap._has_merged(cast("World", SimpleNamespace(nodes=nodes))) is merged


@pytest.mark.slow
def test_fault_without_effect_is_not_counted() -> None:
    """The join fault fires many times, but the scenario allows only one joiner."""
    scenario = replace(scenario_for_seed(1), faults={"join": 1.0, "crash": 4.0}, joiners=1)
    assert run_seed(1, scenario).counts["fault: join"] == 1


@pytest.mark.slow
def test_bit_flip_is_detected_on_read_and_repaired() -> None:
    """Opening does not scan the log. A replica detects the flip when it applies or sends the entry."""
    scenario = replace(
        scenario_for_seed(1), faults={"bit flip": 3.0}, tail_entries=24, volatile_nodes=0
    )
    # With snapshots, a corrupt entry may be pruned without ever being read.
    simulation = Simulation(1, replace(scenario, snapshot_entries=0, exceptions=False)).run()
    assert simulation.ledger.counts["corrupt logs opened"]
    # The simulator reads each log in full when it is opened, and the last of those reads succeeded.
    assert not any(node.disk.corrupted_since_open for node in simulation.world.nodes)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "faults"),
    [
        (1, {"clock jump": 2.0, "disk wipe": 5.0, "crash": 4.0}),
        (2, {"clock jump": 0.5, "isolate leader": 2.0}),
        (4, {"clock jump": 0.5, "isolate leader": 2.0}),
    ],
)
def test_clock_jumps_are_undone_before_recovery(seed: int, faults: dict[str, float]) -> None:
    """Otherwise some clocks stay a year apart, and a restarted node never rediscovers its peers."""
    scenario = replace(scenario_for_seed(seed), faults=faults, seconds=10.0)
    assert not run_seed(seed, scenario).violation


@pytest.mark.slow
def test_quorum_loss_with_two_voters_stops_faults_and_waits_for_third_voter() -> None:
    """The operator resets stores until the victims are chosen, because a third voter may need that."""
    scenario = Scenario(
        nodes=2, joiners=1, clients=2, faults={"connection reset": 5.0}, quorum_loss=True
    )
    simulation = Simulation(1, scenario)
    hands_off: list[bool] = []

    def join_when_faults_stop(line: str) -> None:
        if line.endswith(" faults stop"):
            hands_off.append(simulation.operator.hands_off)
            simulation.operator.add_joiner(lambda: None)  # the scenario allows one

    simulation.world.trace_hooks.append(join_when_faults_stop)
    assert simulation.run().quorum_loss.has_occurred
    assert hands_off == [False, True, True], "at the early stop, at the quorum loss, at the end"
