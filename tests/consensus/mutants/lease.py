"""Mutants of read leases: the wait of a new leader, the grant, the commit limit, and the clocks."""

from dataclasses import replace
from functools import partial

import pytest

from mosaik.consensus.raft import lease, read_index
from tests.consensus.editing import edits
from tests.consensus.mutants.mutant import mutant
from tests.consensus.mutants.scenarios import CHANGING_LEASES, GRANTS, LEASES
from tests.simulation.core import Property
from tests.simulation.core.node import SimNode

lease_mutant = partial(mutant, Property.LEASE_COVERS_COMMITS)


@lease_mutant(scenario=LEASES)
def new_leader_waits_for_half_a_lease(patch: pytest.MonkeyPatch) -> None:
    edits(lease.on_elected, "core.lease_now + seconds", "core.lease_now + seconds / 2").plant(patch)


@lease_mutant(scenario=CHANGING_LEASES)
def new_leader_waits_only_for_the_newest_duration(patch: pytest.MonkeyPatch) -> None:
    edits(lease.on_elected, "core.config_index > core.commit_index", "False").plant(patch)


@lease_mutant(scenario=CHANGING_LEASES)
def lease_outlives_its_configuration(patch: pytest.MonkeyPatch) -> None:
    edits(lease.leased_index, "core.config_index > state.granted_index", "False").plant(patch)


@lease_mutant(scenario=GRANTS)
def grant_is_counted_from_the_reply(patch: pytest.MonkeyPatch) -> None:
    edits(read_index.on_read_index_reply, "read.sent_at", "core.lease_now").plant(patch)


@lease_mutant(scenario=GRANTS)
def grant_has_the_index_from_before_its_round(patch: pytest.MonkeyPatch) -> None:
    edits(read_index._reply, "index = core.commit_index", "pass").plant(patch)


@lease_mutant(scenario=GRANTS)
def holder_reads_at_its_commit_index(patch: pytest.MonkeyPatch) -> None:
    edits(lease.leased_index, "core.log.stable", "core.commit_index").plant(patch)


@lease_mutant(scenario=GRANTS)
def commit_waits_for_only_one_holder(patch: pytest.MonkeyPatch) -> None:
    edits(lease.limit_commit, "min(limit, stored)", "stored").plant(patch)


@lease_mutant(scenario=replace(GRANTS, faults={"remove member": 1, "pause": 2}))
def commit_ignores_a_removed_holder(patch: pytest.MonkeyPatch) -> None:
    edits(lease.limit_commit, "is not None else 0", "is not None else index").plant(patch)


@lease_mutant(scenario=GRANTS)
def lease_allows_for_too_little_drift(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(lease, "USABLE", 0.93)


@lease_mutant(scenario=GRANTS)
def clock_is_slower_than_assumed(patch: pytest.MonkeyPatch) -> None:
    """The core is correct here. The slow clocks advance by 0.87 of a lease, where 0.9 is assumed."""
    edits(
        SimNode.start,
        "self.generation += 1",
        "self.generation += 1; self.clock_rate -= 0.03 * (self.clock_rate < 1)",
    ).plant(patch)
