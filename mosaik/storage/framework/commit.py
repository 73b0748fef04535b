"""`Committer`: the write path of an open store.

`EngineStore.commit` takes four steps:

1. Validate every batch against the log's state in memory (`mosaik.storage.framework.batch`).
2. Lower the watermark of each log that loses entries from its end.
3. Pass all changes to the engine as one transaction.
4. Publish the new states, and record them for the next flush of the watermark.
"""

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from mosaik.errors import InvalidBatch, StorageFull
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage.engine import Engine
from mosaik.storage.framework.access import EngineAccess
from mosaik.storage.framework.batch import BatchPlan, plan_batch
from mosaik.storage.framework.catalog import LogCatalog
from mosaik.storage.framework.log import GroupLog, LogHost
from mosaik.storage.framework.marks import Marks
from mosaik.storage.framework.state import LogSlot


class Committer:
    """Validates batches for a store's logs, and commits them. Its caller holds the store's lock."""

    def __init__(self, access: EngineAccess, catalog: LogCatalog, marks: Marks) -> None:
        self._access = access
        self._catalog = catalog
        self._marks = marks

    def plan(
        self, store: LogHost, batches: Sequence[tuple[GroupLog[Any], WriteBatch[Any]]]
    ) -> list[tuple[LogSlot, BatchPlan]]:
        """Validate every batch for ``store``, and return a plan for each batch that is not empty."""
        plans: list[tuple[LogSlot, BatchPlan]] = []
        seen: set[bytes] = set()
        for log, batch in batches:
            slot = slot_of(store, log)
            if slot.deleted:  # The caller has checked the store itself.
                self._access.require_usable(slot)
            group = slot.identity.group
            if slot.read_only:
                raise InvalidBatch(
                    f"{log!r} is a read-only view; open the log to write", url=self._access.url
                )
            if group in seen:
                raise InvalidBatch(
                    f"two batches for group {group[:5].hex()} in one commit; join them into one",
                    url=self._access.url,
                )
            seen.add(group)
            if batch.is_empty:
                continue
            try:
                plan = plan_batch(
                    batch,
                    slot.state,
                    self._catalog.segments(group),
                    store=self._access.metadata.store,
                    identity=slot.identity,
                    url=self._access.url,
                )
            except BaseException:
                # Entered only after an error: a context manager would cost a tenth of an append.
                with self._access.translate_errors():
                    raise
            plans.append((slot, plan))
        return plans

    def apply(self, engine: Engine, plans: list[tuple[LogSlot, BatchPlan]]) -> None:
        """Commit the plans as one transaction, and publish the logs' new states."""
        if not plans:
            return
        try:
            for slot, plan in plans:
                if plan.lowered_mark is not None:
                    self._marks.lower(slot.identity.group, plan.lowered_mark)
            self._access.transact(engine, [plan.change for _, plan in plans])
        except StorageFull:
            for slot, _ in plans:  # The logs are unchanged, so undo the lowering of their marks.
                self._marks.acknowledge(slot.identity.group, slot.state.mark)
            raise
        for slot, plan in plans:
            slot.state = plan.new_state
            self._marks.acknowledge(slot.identity.group, plan.new_state.mark)
        if self._access.sync_failure.is_untrusted:
            self._marks.record_outside([slot for slot, _ in plans])

    def prune_in_steps(self, engine: Engine, log: GroupLog[Any], batch: WriteBatch[Any]) -> bool:
        """Split a batch that only prunes into several transactions, for a full disk. Return True if all ran.

        The space that a deletion needs grows with its size, and each step frees space for the next.
        The first step records the snapshot, so the log is valid after every step.
        """
        if batch.prune_to is None or not replace(batch, prune_to=None, snapshot=None).is_empty:
            return False
        target = min(batch.prune_to, log.last_id.index)
        step = (target - log.last_pruned.index) // 2
        while step > 0:
            reached = min(log.last_pruned.index + step, target)
            try:
                self.apply(engine, self.plan(log.store, [(log, replace(batch, prune_to=reached))]))
            except StorageFull:
                step //= 2
                continue
            if reached == target:
                return True
        return False


def slot_of(store: LogHost, log: GroupLog[Any]) -> LogSlot:
    """Return a log's slot. Raise `InvalidBatch` if the log belongs to another store."""
    if log.store is not store:
        raise InvalidBatch(f"{log!r} is not a log of this store", url=store.url)
    return log.slot
