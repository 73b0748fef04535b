"""The driver's part in compaction: applying entries, taking snapshots and downloading them.

A simulated snapshot has no bytes. Its last entry's chained checksum stands for the state machine.
"""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from msgspec.structs import replace

from mosaik import consensus
from mosaik.consensus import Compact, DownloadSnapshot, Effects, SnapshotReceived, View
from mosaik.primitives.hard_state import LogId, SnapshotMetadata, SnapshotRef
from tests.simulation.checks import Property
from tests.simulation.core.node import SimNode

if TYPE_CHECKING:
    from tests.simulation.core.simulation import Simulation

__all__ = ["Snapshots", "snapshot_ref"]


def snapshot_ref(last: LogId, metadata: SnapshotMetadata) -> SnapshotRef:
    """Return the reference to a snapshot that ends at `last`."""
    return SnapshotRef(last, f"snapshot-{last.index}", 100, last.checksum.to_bytes(32), metadata)


@dataclass
class _Process:
    """The state machine and the background work of one process."""

    generation: int
    applied: LogId = field(default_factory=LogId)
    metadata: SnapshotMetadata = field(default_factory=SnapshotMetadata)
    is_writing: bool = False
    is_downloading: bool = False


class Snapshots:
    """The state machines of all nodes. They exist only if the scenario has snapshots."""

    def __init__(self, simulation: Simulation) -> None:
        self.simulation = simulation
        self.rng = simulation.rng
        self._processes: dict[str, _Process] = {}

    def after_step(self, node: SimNode, view: View, effects: Effects) -> None:
        """Apply what has become applicable, and start a snapshot or a download if one is due."""
        every = self.simulation.scenario.snapshot_every
        if not every:
            return
        process = self._processes.get(node.name)
        if process is None or process.generation != node.generation:
            process = self._processes[node.name] = _Process(node.generation)
        if effects.reset_machine:
            # Work in progress continues, so the core receives snapshots of the previous cluster.
            process.applied, process.metadata = LogId(), SnapshotMetadata()
        self._apply(node, process, view)
        recorded = view.snapshot.last_included.index if view.snapshot is not None else 0
        if process.applied.index >= recorded + every and not process.is_writing:
            self._write(node, process, recorded)
        if effects.download is not None and not process.is_downloading:
            self._download(node, process, effects.download)

    def _apply(self, node: SimNode, process: _Process, view: View) -> None:
        """Restore the snapshot if entries are missing, and then apply entries from the disk."""
        ledger = self.simulation.ledger
        if process.applied.index < view.pruned_index:
            snapshot = view.snapshot
            ledger.require(
                snapshot is not None
                and snapshot.last_included.index >= view.pruned_index
                and snapshot.metadata.cluster_id == view.cluster_id,
                Property.PRUNED_IS_COVERED,
                f"{node.name} has pruned up to {view.pruned_index} and cannot restore {snapshot}",
            )
            assert snapshot is not None
            process.applied, process.metadata = snapshot.last_included, snapshot.metadata
            ledger.counts["restores"] += 1
        if view.applicable_index <= process.applied.index:
            return
        if process.applied.index < node.store.last_pruned.index:
            return  # The core has not yet seen the completion of that write.
        committed = ledger.cluster(view.cluster_id).committed
        for index in range(process.applied.index + 1, view.applicable_index + 1):
            entry = node.store.entry(index)
            if entry is None or entry.checksum != committed[index - 1].checksum:
                detail = f"{node.name} may apply {committed[index - 1]}, but its disk has {entry}"
                ledger.fail(Property.STATE_MACHINE_SAFETY, detail)
                return
            metadata = consensus.advance_metadata(process.metadata, entry)
            process.metadata = replace(metadata, cluster_id=view.cluster_id, time_ms=entry.time_ms)
            process.applied = LogId(entry.term, entry.index, entry.checksum)

    def _write(self, node: SimNode, process: _Process, previous: int) -> None:
        """Write a snapshot. Then prune all of the log, up to the previous snapshot, or anywhere."""
        snapshot = snapshot_ref(process.applied, process.metadata)
        index = process.applied.index
        prune_to = self.rng.choice((index, index, previous, self.rng.randrange(index + 1)))
        process.is_writing = True

        def done() -> None:
            process.is_writing = False
            if node.generation == process.generation and node.core is not None:
                retained = node.core.retain_index if self.rng.random() < 0.2 else 0
                limit = min(prune_to, retained - 1) if retained else prune_to
                self.simulation.step(node, (Compact(snapshot, limit),))

        self.simulation.after(self._duration(), done)

    def _download(self, node: SimNode, process: _Process, download: DownloadSnapshot) -> None:
        """Copy the offered snapshot, or the peer's newest. It may arrive long after the last contact."""
        if not self.simulation.network.is_connected(node.peer, download.peer):
            return
        process.is_downloading = True

        def done() -> None:
            process.is_downloading = False
            newest = self.simulation.nodes[download.peer].store.snapshot
            snapshot = newest if self.rng.random() < 0.2 else download.snapshot
            if node.generation == process.generation and snapshot is not None:
                self.simulation.step(node, (SnapshotReceived(snapshot),))

        self.simulation.after(self._duration(), done)

    def replace_file(self, node: SimNode, source: SimNode) -> None:
        """Copy a snapshot that no leader has offered, as a node does whose own file is corrupt."""
        if source.store.snapshot is not None:
            self.simulation.step(node, (SnapshotReceived(source.store.snapshot),))

    def _duration(self) -> float:
        return self.rng.random() * self.rng.choice((0.02, 0.02, 0.3, 2.0))
