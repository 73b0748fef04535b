"""The checks do not blame a correct replica."""

from contextlib import nullcontext

import pytest

from mosaik.primitives.hard_state import HardState
from tests.simulation import Property, Violation
from tests.simulation.checks import Ledger, MonitoredNode, PlainStore, membership


@pytest.mark.parametrize("initial_voter", [True, False])
@pytest.mark.parametrize("rolled_back", [True, False])
def test_reset_after_acknowledging_is_allowed_only_for_rolled_back_learner(
    initial_voter: bool, rolled_back: bool
) -> None:
    """A learner may be rolled back to before its first entry. An initial voter always has that entry."""
    ledger, node = Ledger(), MonitoredNode("n1", b"peer", PlainStore(b"store"))
    node.store.hard_state = HardState(store=b"store", cluster_id=b"cluster")
    membership.on_hard_state_persisted(ledger, node, node.store.hard_state)
    replica = node.replica
    cluster = ledger.cluster(b"cluster")
    cluster.acked[1] = {replica: 41}
    if initial_voter:
        cluster.accepted.add(replica)
    if rolled_back:
        ledger.rolled_back.add(replica)

    node.store.hard_state = HardState(store=b"store", incarnation=1)
    allowed = rolled_back and not initial_voter
    violation = pytest.raises(Violation, match=Property.SAFE_INCARNATION_END.value)
    with nullcontext() if allowed else violation:
        membership.on_hard_state_persisted(ledger, node, node.store.hard_state)
