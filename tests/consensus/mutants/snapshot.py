"""Mutants of log compaction and the installation of snapshots."""

from dataclasses import replace
from typing import Any

import pytest
from msgspec import structs

from mosaik import consensus
from mosaik.consensus.raft import snapshot
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.log import Log
from mosaik.consensus.state.log_summary import LogSummary
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import LogId, SnapshotMetadata, SnapshotRef, WriteBatch
from tests.consensus.mutants.mutant import mutant
from tests.consensus.mutants.scenarios import COMPACTION
from tests.simulation.core import Property

__all__: list[str] = []


def omit_from_metadata(patch: pytest.MonkeyPatch, name: str) -> None:
    def advance_metadata(metadata: SnapshotMetadata, entry: Entry[Any]) -> SnapshotMetadata:
        return structs.replace(before(metadata, entry), **{name: 0})

    def agrees_with(*_: object) -> bool:
        return True

    before = consensus.advance_metadata
    patch.setattr(consensus, "advance_metadata", advance_metadata)
    patch.setattr(LogSummary, "agrees_with", agrees_with)


@mutant(Property.SNAPSHOT_METADATA, scenario=COMPACTION)
def a_snapshot_omits_the_bootstrap(patch: pytest.MonkeyPatch) -> None:
    omit_from_metadata(patch, "bootstrapped")


@mutant(Property.SNAPSHOT_METADATA, scenario=COMPACTION)
def a_snapshot_omits_the_first_command(patch: pytest.MonkeyPatch) -> None:
    omit_from_metadata(patch, "first_command")


@mutant(Property.SNAPSHOT_METADATA, scenario=replace(COMPACTION, faults={"join": 1}))
def an_install_forgets_the_first_command(patch: pytest.MonkeyPatch) -> None:
    def install(summary: LogSummary, metadata: SnapshotMetadata) -> None:
        before(summary, structs.replace(metadata, first_command=0))

    before = LogSummary.install
    patch.setattr(LogSummary, "install", install)


@mutant(Property.PRUNED_IS_COVERED, scenario=COMPACTION)
def the_log_is_pruned_without_recording_the_snapshot(patch: pytest.MonkeyPatch) -> None:
    def take_pending(log: Log, limit: int) -> WriteBatch[Any]:
        return structs.replace(before(log, limit), snapshot=None)

    before = Log.take_pending
    patch.setattr(Log, "take_pending", take_pending)


@mutant(Property.SNAPSHOT_IS_COMMITTED, scenario=COMPACTION)
def a_prune_forgets_the_checksum_of_its_last_entry(patch: pytest.MonkeyPatch) -> None:
    def prune(core: Core, index: int, checksum: int) -> None:
        core.log.prune(index, 0)

    patch.setattr(Core, "prune", prune)


@mutant(Property.STATE_MACHINE_SAFETY, Property.DURABLE_ACK, scenario=COMPACTION)
def an_installed_snapshot_is_stable_before_it_is_written(patch: pytest.MonkeyPatch) -> None:
    def install(log: Log, received: SnapshotRef, agreed: int) -> None:
        before(log, received, agreed)
        log.stable = received.last_included.index

    before = Log.install
    patch.setattr(Log, "install", install)


@mutant(Property.STATE_MACHINE_SAFETY, scenario=replace(COMPACTION, snapshot_every=1))
def a_conflicting_log_is_kept_under_a_snapshot(patch: pytest.MonkeyPatch) -> None:
    def has_entry(core: Core, entry: LogId) -> bool:
        return core.log.term_at(entry.index) is not None

    patch.setattr(snapshot, "_has_entry", has_entry)


@mutant(
    Property.COMMIT_IS_FINAL,
    scenario=replace(
        COMPACTION, fault_every=0.1, faults={"corrupt snapshot": 8, "write failure": 1}
    ),
)
def an_install_drops_the_entries_after_the_snapshot(patch: pytest.MonkeyPatch) -> None:
    def on_received(core: Core, received: SnapshotRef) -> None:
        if core.cluster_id and received.last_included.index > core.commit_index:
            snapshot._replace_log(core, received)

    patch.setattr(snapshot, "on_received", on_received)
