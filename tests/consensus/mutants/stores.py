"""Mutants of the rules for stores that have failed or were restored."""

import pytest

from mosaik.consensus.faults import applied, sync_failure
from mosaik.consensus.raft import leader
from mosaik.primitives.membership import Configuration
from tests.consensus.editing import edits
from tests.consensus.mutants.mutant import mutant
from tests.consensus.mutants.scenarios import LOST_ENTRIES, RESTORED, UNTRUSTED
from tests.planting import returns, skips
from tests.simulation.core import Property

__all__: list[str] = []


@mutant(Property.TRUSTED_COPY, scenario=UNTRUSTED)
def untrusted_stores_commit_alone(patch: pytest.MonkeyPatch) -> None:
    returns(leader._trusted_voters, None).plant(patch)


@mutant(Property.JUSTIFIED_STOP, scenario=UNTRUSTED)
def every_untrusted_replica_stops(patch: pytest.MonkeyPatch) -> None:
    edits(
        sync_failure.require_trusted_voter, "if not durable_voters(", "if True or durable_voters("
    ).plant(patch)


@mutant(Property.JUSTIFIED_STOP, scenario=LOST_ENTRIES)
def a_replica_stops_before_it_has_asked_for_a_lost_entry(patch: pytest.MonkeyPatch) -> None:
    edits(
        applied.require_holder, "state.lacking >= state.members | core.peers.keys()", "True"
    ).plant(patch)


@mutant(Property.SAFE_REMOVAL, scenario=UNTRUSTED, first_seed=6)
def the_last_trusted_voter_is_removed(patch: pytest.MonkeyPatch) -> None:
    returns(leader.keeps_trusted_voter, True).plant(patch)


@mutant(Property.LIVENESS, scenario=UNTRUSTED, first_seed=5)
def untrusted_voters_never_stop(patch: pytest.MonkeyPatch) -> None:
    skips(sync_failure.require_trusted_voter).plant(patch)


@mutant(Property.LIVENESS, scenario=LOST_ENTRIES, first_seed=1)
def a_replica_waits_for_an_entry_that_no_member_has(patch: pytest.MonkeyPatch) -> None:
    skips(applied.require_holder).plant(patch)


@mutant(Property.RESTORED_WAITS, scenario=RESTORED)
def a_restored_cluster_accepts_commands_at_once(patch: pytest.MonkeyPatch) -> None:
    edits(leader.on_submit, "core.configuration.awaited_members and", "False and").plant(patch)


@mutant(Property.RESTORED_WAITS, scenario=RESTORED)
def learners_end_the_wait_of_a_restored_cluster(patch: pytest.MonkeyPatch) -> None:
    returns(Configuration.awaits_second_voter, False).plant(patch)
