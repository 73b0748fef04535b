"""The production store on a simulated disk, checked against a reference model."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from mosaik.errors import CorruptEntry, MosaikError, StorageError
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage.contract import LogIdentity
from mosaik.storage.engine import Engine
from mosaik.storage.framework.log import GroupLog
from mosaik.storage.framework.open import translate_open_errors
from mosaik.storage.framework.ownership import claim
from mosaik.storage.framework.state import LogSlot
from mosaik.storage.framework.store import EngineStore
from tests.simulation.checks import MonitoredNode, PlainStore, Property, monitor
from tests.simulation.world.context import RunContext
from tests.simulation.world.disk import SimDisk, SimEngine

__all__ = ["SimStore"]


class SimStore(EngineStore):
    """A store that mirrors every durable write in `SimDisk.contents` and compares the two on open.

    Attributes:
        has_opened_log: Whether the log has been opened. From then on, `idle` advances the watermark
            to the end of the log.
    """

    def __init__(self, context: RunContext, node: MonitoredNode, disk: SimDisk) -> None:
        engine = SimEngine(disk)
        with translate_open_errors(disk.url):  # as every backend does
            metadata, watermark = claim(engine, node.peer, disk.url, disk.watermark)
        assert watermark is not None
        super().__init__(
            engine,
            key=disk.url,
            url=disk.url,
            metadata=metadata,
            watermark=watermark,
            released=watermark.close,
        )
        self.disk: Final = disk
        self.has_opened_log = False
        self._context: Final = context
        self._node: Final = node
        self._sim_engine = engine
        self._sim_watermark = watermark
        logs, repairs = self.open_logs, self.repairs
        logs.discard_covered = partial(self._discard_covered, logs.discard_covered)
        repairs.first_corrupt = partial(self._first_corrupt, repairs.first_corrupt)
        self._descriptor: Final = watermark._descriptor  # pyright: ignore[reportPrivateUsage]  # syncs are tracked by descriptor
        context.synced_files.pop(
            self._descriptor, None
        )  # the descriptor number may be a reused one

    def log(
        self, identity: LogIdentity, decode: Callable[[bytes], Any] | None = None
    ) -> GroupLog[Any]:
        try:
            log: GroupLog[Any] = super().log(identity, decode)
        except CorruptEntry as error:
            self._require(
                self.disk.corrupted_since_open, f"reports an intact log as corrupt: {error}"
            )
            raise
        self._check_opened_log(log)
        self.has_opened_log = True
        return log

    def commit(self, batches: Sequence[tuple[GroupLog[Any], WriteBatch[Any]]]) -> None:
        context, node = self._context, self._node
        with context.checking():
            for _, batch in batches:
                monitor.before_write(context.ledger, node, batch)
        commits = self.disk.data.commits
        try:
            super().commit(batches)
        except StorageError as error:
            cause = error.__cause__
            if cause is not None and not isinstance(cause, OSError | MosaikError):
                context.report_error(cause, f"the store of {node.name}")
            raise
        finally:
            # A commit that raised may still have reached the disk.
            if self.disk.data.commits > commits:
                with context.checking():
                    for _, batch in batches:
                        node.store.apply(batch)
                        monitor.after_write(context.ledger, node, batch)
                        if batch.snapshot is not None or batch.prune_to is not None:
                            self._check_snapshot_is_durable()

    def _check_snapshot_is_durable(self) -> None:
        """Require that the recorded snapshot is durable and intact, unless a fault destroyed it."""
        model, files = self._node.store, self.disk.snapshots
        snapshot = model.snapshot
        if snapshot is not None and snapshot.name not in files.destroyed:
            self._context.require(
                files.is_intact(snapshot),
                Property.DURABLE_SNAPSHOT,
                f"{self._node.name} has the log {model} and records {snapshot.name}, "
                "which is not durable or not intact",
            )

    def _discard_covered(self, discard: Callable[..., bool], engine: Engine, group: bytes) -> bool:
        commits = self.disk.data.commits
        try:
            return discard(engine, group)
        finally:
            model = self.disk.contents
            if self.disk.data.commits > commits and model is not None:
                self._require(self.disk.corrupted_since_wipe, "prunes an intact log to repair it")
                self._context.ledger.counts["prunes of corrupt logs"] += 1
                model.discard_covered()

    def _first_corrupt(self, find: Callable[..., int], identity: LogIdentity, index: int) -> int:
        self._require(self.disk.corrupted_since_wipe, f"starts to repair an intact log at {index}")
        return find(identity, index)

    def delete_log(self, slot: LogSlot) -> None:
        commits = self.disk.data.commits
        try:
            super().delete_log(slot)
        finally:
            if self.disk.data.commits > commits:
                self.disk.contents = (
                    None  # now, because the process may crash before it sees the result
                )

    def kill(self, *, power_loss: bool) -> None:
        """Drop the store without closing it. A power loss also discards unsynced watermark updates."""
        self._sim_engine.kill()
        if self._sim_watermark._descriptor < 0:  # pyright: ignore[reportPrivateUsage]  # as above
            return  # already closed, and another file may have the descriptor number by now
        synced = self._context.synced_files.pop(self._descriptor, None)
        self._sim_watermark.close()
        if power_loss and synced is not None:
            self.disk.watermark.write_bytes(synced)

    def _check_opened_log(self, log: GroupLog[Any]) -> None:
        """Compare a log that was just opened with the model, and update the model."""
        context, node, disk = self._context, self._node, self.disk
        model = disk.contents
        if model is not None:
            self._check_recovered_state(model, log)
        try:
            actual = PlainStore.read(log)
        except CorruptEntry:
            # Opening does not scan the log. The replica detects this when it reads the entry.
            assert model is not None
            disk.contents = node.store = model.trimmed_to(log)
            context.ledger.counts["corrupt logs opened"] += 1
            context.trace(f"{node.name} opens {node.store}, which is corrupt")
            return
        if actual.suspect:
            context.ledger.counts["suspect tails"] += 1
        if model is not None:
            # Corruption may shorten a log. Neither corruption nor repair may change an entry.
            expected = model.trimmed_to(log) if disk.corrupted_since_open else model
            self._require(
                actual.has_same_content(expected), f"opens {actual}, but {model} was written"
            )
            actual.unreadable = expected.unreadable
        context.trace(f"{node.name} opens {actual}")
        disk.corrupted_since_open = False
        disk.contents = node.store = actual

    def _check_recovered_state(self, model: PlainStore, log: GroupLog[Any]) -> None:
        """Require that the hard state is unchanged and that every lost entry is marked as suspect."""
        corrupted = self.disk.corrupted_since_open
        suspect = log.suspect.end if log.suspect is not None else 0
        self._require(
            log.hard_state == model.hard_state,
            f"opens a store with {log.hard_state}, but {model.hard_state} was written",
        )
        self._require(
            corrupted or suspect == model.suspect,
            f"opens {model} with a suspect tail up to {suspect}",
        )
        if corrupted and log.last_id.index < model.last:
            self._require(
                log.suspect is not None,
                f"opens a log that ends at {log.last_id.index} with no suspect tail, but {model} was written",
            )

    def _require(self, condition: bool, detail: str) -> None:
        self._context.require(condition, Property.STORE_CONTRACT, f"{self._node.name} {detail}")
