"""What the simulator may destroy, when it may begin, and whom it blames: a correct group can always go on."""

from __future__ import annotations

from contextlib import nullcontext
from types import SimpleNamespace
from typing import cast

import pytest

from mosaik.primitives.entry import EntryKind, seal
from mosaik.primitives.hard_state import HardState
from mosaik.primitives.membership import Configuration, Member, Replica, Role
from mosaik.testing.simulation import Property, Simulation, Violation
from mosaik.testing.simulation.checks import membership
from mosaik.testing.simulation.checks.ledger import Ledger
from mosaik.testing.simulation.checks.node import MonitoredNode
from mosaik.testing.simulation.checks.store import PlainStore
from mosaik.testing.simulation.faults import split_bootstrap
from mosaik.testing.simulation.faults.budget import Budget
from mosaik.testing.simulation.world.node import SimNode


def test_a_lost_learner_counts_as_the_voter_that_it_may_become(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The only voter may make it one before it hears that its disk is gone: they never elect anybody then."""
    stores = [bytes([number]) * 16 for number in range(3)]
    roles = (Role.VOTER, Role.LEARNER, Role.LEARNER)
    members = [
        Member(Replica(store * 2, store, 0), role)
        for store, role in zip(stores, roles, strict=True)
    ]
    budget = Budget(cast("Simulation", None))
    monkeypatch.setattr(budget, "_in_force", lambda: [Configuration(tuple(members))])
    assert budget._bears(set(stores), lambda store: store not in stores)
    assert not budget._bears(set(stores[:2]), lambda store: store not in stores[:2])


@pytest.mark.parametrize("third", ["holds it", "lacks it", "holds it in memory"])
@pytest.mark.parametrize(("committed", "confirmed"), [(1, 2), (2, 1)])
def test_what_a_disk_has_confirmed_is_not_taken_back_unless_others_hold_it(
    monkeypatch: pytest.MonkeyPatch, committed: int, confirmed: int, third: str
) -> None:
    """A leader whose own write is late commits the entry afterwards, and counts the disk that lost it."""
    first = seal(EntryKind.NOOP, 1, 1, 0, b"", 0)
    second = seal(EntryKind.COMMAND, 2, 1, 0, b"", first.checksum)
    ledger = Ledger()
    ledger.cluster(b"cluster_id").chain.extend([first, second][:committed])
    nodes: list[SimpleNamespace] = []
    for number, held in enumerate((confirmed, 2, 1 if third == "lacks it" else 2)):
        contents = PlainStore(bytes([number]))
        contents.entries = [first, second][:held]
        volatile = number == 2 and third == "holds it in memory"
        disk = SimpleNamespace(contents=contents, volatile=volatile)
        replica = Replica(b"peer", bytes([number]), 0)
        nodes.append(SimpleNamespace(disk=disk, cluster_id=b"cluster_id", replica=replica))
    budget = Budget(cast("Simulation", SimpleNamespace(nodes=nodes, ledger=ledger)))
    configuration = Configuration(tuple(Member(node.replica, Role.VOTER) for node in nodes))
    monkeypatch.setattr(budget, "_in_force", lambda: [configuration])
    assert budget.held_by_others(cast("SimNode", nodes[0])) is (third == "holds it")


@pytest.mark.parametrize(
    ("cluster_id", "last", "one"),
    [(b"cluster_id", 7, True), (b"cluster_id", 0, False), (b"another", 7, False)],
)
def test_who_only_asked_to_join_does_not_yet_belong_to_a_history(
    cluster_id: bytes, last: int, one: bool
) -> None:
    """It may give that up and found one alone; with commands in both, they would never be one again."""
    nodes: list[SimpleNamespace] = []
    for on_disk, held in ((b"cluster_id", 7), (cluster_id, last)):
        store = SimpleNamespace(hard_state=HardState(cluster_id=on_disk), last=held)
        nodes.append(SimpleNamespace(cluster_id=b"cluster_id", serving=True, store=store))
    assert split_bootstrap._are_one(cast("Simulation", SimpleNamespace(nodes=nodes))) is one


@pytest.mark.parametrize("founder", [True, False])
@pytest.mark.parametrize("rolled_back", [True, False])
def test_only_one_whose_disk_was_put_back_may_forget_what_it_confirmed(
    founder: bool, rolled_back: bool
) -> None:
    """A learner that is back before its first entry gives up its history. A founder accepted it with one."""
    ledger, node = Ledger(), MonitoredNode("n1", b"peer", PlainStore(b"store"))
    node.store.hard_state = HardState(store=b"store", cluster_id=b"cluster_id")
    membership.written(ledger, node, node.store.hard_state)
    replica = node.replica
    cluster_id = ledger.cluster(b"cluster_id")
    cluster_id.acked[1] = {replica: 41}
    if founder:
        cluster_id.accepted.add(replica)
    if rolled_back:
        ledger.rolled_back.add(replica)
    node.store.hard_state = HardState(store=b"store", incarnation=1)
    lawful = rolled_back and not founder
    with (
        nullcontext()
        if lawful
        else pytest.raises(Violation, match=Property.SAFE_INCARNATION_END.value)
    ):
        membership.written(ledger, node, node.store.hard_state)
