"""The safety properties of snapshots and log compaction (thesis §5.1)."""

from typing import Any

from mosaik.primitives.entry import EntryKind
from mosaik.primitives.hard_state import LogId, SnapshotMetadata, WriteBatch
from mosaik.primitives.membership import configuration_codec
from tests.simulation.checks.ledger import ClusterLedger, Ledger
from tests.simulation.checks.node import MonitoredNode
from tests.simulation.checks.versions import newest_spec
from tests.simulation.checks.violation import Property

__all__ = [
    "check_install",
    "check_is_committed",
    "check_pruned_is_covered",
    "check_recorded",
    "expected_metadata",
]


def expected_metadata(cluster: ClusterLedger, index: int) -> SnapshotMetadata:
    """Return the metadata of the committed entries up to `index`, without using the core's code."""
    entries = cluster.committed[:index]

    def first(kind: EntryKind) -> int:
        return next((entry.index for entry in entries if entry.kind is kind), 0)

    configs = [entry for entry in entries if entry.kind is EntryKind.CONFIG][-2:]
    return SnapshotMetadata(
        cluster_id=cluster.id,
        time_ms=entries[-1].time_ms,
        configs=tuple((each.index, configuration_codec.decode(each.payload)) for each in configs),
        bootstrapped=first(EntryKind.BOOTSTRAPPED),
        first_command=first(EntryKind.COMMAND),
        abandon=first(EntryKind.ABANDON),
        machine=newest_spec(entries),
    )


def check_is_committed(
    ledger: Ledger, cluster: ClusterLedger, node: MonitoredNode, last: LogId
) -> None:
    """Require that a snapshot or a pruned prefix ends at a committed entry.

    Checksums are chained, so this also compares all preceding entries.
    """
    entry = cluster.committed[last.index - 1] if 0 < last.index <= len(cluster.committed) else None
    if entry is None or (entry.term, entry.checksum) != (last.term, last.checksum):
        ledger.fail(
            Property.SNAPSHOT_IS_COMMITTED,
            f"{node.name} compacted up to {last}, but {entry} is committed there in {cluster.name}",
        )


def check_install(ledger: Ledger, node: MonitoredNode, batch: WriteBatch[Any]) -> None:
    """Require that a snapshot about to replace a log does not remove committed entries that follow it."""
    assert batch.reset_to is not None
    committed = ledger.cluster(node.store.hard_state.cluster_id).committed
    stored = node.store.entry(batch.reset_to.index + 1)
    if batch.hard_state is None or batch.hard_state.cluster_id == node.store.hard_state.cluster_id:
        ledger.require(
            stored is None
            or stored.index > len(committed)
            or stored.checksum != committed[stored.index - 1].checksum,
            Property.COMMIT_IS_FINAL,
            f"{node.name} installs a snapshot that removes the committed entry {stored}",
        )


def check_recorded(ledger: Ledger, node: MonitoredNode) -> None:
    """Require that the snapshot on a disk summarizes the committed log, and that the hard state agrees."""
    snapshot, hard = node.store.snapshot, node.store.hard_state
    assert snapshot is not None
    cluster, metadata = ledger.cluster(hard.cluster_id), snapshot.metadata
    check_is_committed(ledger, cluster, node, snapshot.last_included)
    expected = expected_metadata(cluster, snapshot.last_included.index)
    ledger.require(
        metadata == expected,
        Property.SNAPSHOT_METADATA,
        f"{node.name} recorded a snapshot with {metadata} instead of {expected}",
    )
    ledger.require(
        hard.bootstrapped == expected.bootstrapped
        and expected.first_command in (0, hard.first_command)
        and max(hard.configs, default=0) >= expected.configs[-1][0],
        Property.SNAPSHOT_METADATA,
        f"{node.name} has a snapshot with {expected}, but its hard state is {hard}",
    )


def check_pruned_is_covered(ledger: Ledger, node: MonitoredNode) -> None:
    """Require that the recorded snapshot covers every pruned entry, and ends within the log."""
    store = node.store
    covered = store.snapshot.last_included.index if store.snapshot is not None else 0
    ledger.require(
        store.last_pruned.index <= covered <= max(store.last, store.suspect),
        Property.PRUNED_IS_COVERED,
        f"{node.name} has the log {store} and a snapshot up to {covered}",
    )
