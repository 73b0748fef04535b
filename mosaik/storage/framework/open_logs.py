"""`OpenLogs`: the logs that a store has open, and how each gets its first state in memory."""

from msgspec.structs import replace

from mosaik.encoding.digest import short
from mosaik.errors import StorageFull, StorageLocked
from mosaik.storage.contract import LogIdentity
from mosaik.storage.engine import Change, Decoders, Engine
from mosaik.storage.framework.access import EngineAccess, logger
from mosaik.storage.framework.catalog import LogCatalog, record_suspect_range
from mosaik.storage.framework.format.metadata import LogMetadata, log_metadata_codec
from mosaik.storage.framework.format.watermark import Mark
from mosaik.storage.framework.marks import Marks
from mosaik.storage.framework.ownership import new_log_metadata
from mosaik.storage.framework.repair import pruned_state
from mosaik.storage.framework.state import LogSlot, LogState


class OpenLogs:
    """Opens, resumes and deletes a store's logs, and keeps the slot that all handles of a log share.

    `resume` and `delete` take the store's lock. The callers of the other methods hold it.
    """

    def __init__(
        self, access: EngineAccess, catalog: LogCatalog, marks: Marks, decoders: Decoders
    ) -> None:
        self._access = access
        self._catalog = catalog
        self._marks = marks
        self._decoders = decoders
        self._slots: dict[bytes, LogSlot] = {}

    def slots(self) -> list[LogSlot]:
        return [*self._slots.values()]

    def find(self, group: bytes) -> LogSlot | None:
        return self._slots.get(group)

    def open(self, engine: Engine, identity: LogIdentity) -> LogSlot:
        """Return a log's slot. If the log is not open yet, read or create it."""
        slot = self._slots.get(identity.group)
        if slot is None:
            with self._access.translate_errors():
                slot = self._load(engine, identity)
            self._slots[identity.group] = slot
        return slot

    def set_state(self, group: bytes, identity: LogIdentity, state: LogState) -> None:
        """Give all handles of a log a new state. The log counts as open from then on."""
        self._slots.setdefault(group, LogSlot(identity, state)).state = state

    def remove(self, group: bytes) -> None:
        """Forget an open log, and make its handles refuse all calls."""
        self._slots.pop(group).deleted = True

    def require_closed(self, *groups: bytes) -> Engine:
        """Return the engine. Raise `StorageLocked` if the log of one of ``groups`` is open."""
        engine = self._access.require_usable()
        if any(group in self._slots for group in groups):
            raise StorageLocked("the log is open; close its group first", url=self._access.url)
        return engine

    def _load(self, engine: Engine, identity: LogIdentity) -> LogSlot:
        metadata = self._catalog.find(identity.group) or self._create(engine, identity)
        if self._access.sync_failure.is_untrusted:
            if known := self._access.sync_failure.acknowledged(
                metadata, self._catalog.mark(identity.group)
            ):
                self.resume(known)
            if resumed := self._slots.get(identity.group):
                return resumed
        state = self._catalog.state(metadata)
        if state.ends_before_snapshot and self.discard_covered(engine, identity.group):
            # The suspect tail began among the entries that the snapshot replaces.
            metadata = self._catalog.get(identity.group)
            state = self._catalog.state(metadata)
        if self._access.needs_fence:
            # A reader must not write, and a delayed truncation would contradict a mark that is set now.
            return LogSlot(metadata.identity, state)
        if state.suspect is not None and state.suspect.end > metadata.suspect:
            new_metadata, new_state = record_suspect_range(metadata, state)
            meta = log_metadata_codec.encode(new_metadata)
            try:
                self._access.transact(engine, [Change(log=identity.group, meta=meta)])
            except StorageFull:
                # The first batch will record the range. Until then the mark and the segments do not
                # change, so the next open would derive the same range.
                return LogSlot(metadata.identity, state)
            state = new_state
        # Consensus relies on everything that the log returns, even if it was never acknowledged.
        self._marks.acknowledge(metadata.identity.group, state.mark)
        return LogSlot(metadata.identity, state)

    def _create(self, engine: Engine, identity: LogIdentity) -> LogMetadata:
        self._catalog.check_new_log(identity)
        self._catalog.expect(identity)
        metadata = new_log_metadata(identity, self._access.metadata.store)
        meta = log_metadata_codec.encode(metadata)
        # An interrupted move may have left segments without metadata.
        self._access.transact(engine, [Change(log=identity.group, drop=True, meta=meta)])
        return metadata

    def resume(self, previous: LogSlot) -> None:
        """Make a log continue from the state that it had before this process reopened the store.

        If the store was rolled back, the log keeps its term, vote and snapshot, and the lost entries are
        recorded as missing but possibly acknowledged (`GroupLog.suspect`). Raises like
        `LogCatalog.resumed_state`.
        """
        with self._access.lock, self._access.translate_errors():
            engine, identity, known = (
                self._access.require_usable(),
                previous.identity,
                previous.state,
            )
            group, stored = identity.group, self._catalog.find(identity.group)
            if stored is not None and not self._catalog.is_rolled_back(stored, known):
                return
            last = max(
                known.last_id, self._catalog.mark(group).last_id, key=lambda each: each.index
            )
            self._marks.acknowledge(
                group, Mark(last, known.revision)
            )  # A restart must notice it too.
            self._marks.flush()
            state = self._catalog.resumed_state(stored, previous)
            # After a write, the server that still has the lost entries would count as rolled back.
            # So the first batch records the tail, if the watermark guards it until then.
            can_wait = self._marks.has_watermark and state.suspect is not None
            if not (can_wait and stored is not None and stored.snapshot == state.snapshot):
                # Skip the revision that the write in flight may have used on that server.
                state = replace(state, revision=known.revision + 2)
                meta = log_metadata_codec.encode(
                    state.metadata(self._access.metadata.store, identity)
                )
                self._catalog.expect(identity)
                self._access.transact(engine, [Change(log=group, meta=meta)])
            self._slots[group] = LogSlot(identity, state)
        message = "%s was rolled back: the log of group %s ends at index %d, and had reached %d"
        logger.error(
            message, self._access.url, short(group), state.last_id.index, known.last_id.index
        )

    def discard_covered(self, engine: Engine, group: bytes) -> bool:
        """Prune a log up to its snapshot, whether or not it is open. Return True if it has changed."""
        if (planned := self._catalog.plan_discard_covered(group)) is None:
            return False
        metadata, change = planned
        self._access.transact(engine, [change])
        # The mark of a log that is not open stays: it may reveal corruption after the snapshot.
        if (slot := self._slots.get(group)) is not None:
            slot.state = pruned_state(slot.state, metadata)
            self._marks.acknowledge(group, slot.state.mark)
        return True

    def delete(self, slot: LogSlot) -> None:
        """Delete an open log from the database; see `GroupLog.delete`."""
        with self._access.lock:
            engine = self._access.require_usable(slot)
            group = slot.identity.group
            with self._marks.restored_if_full(group, slot.state.mark):
                self._marks.remove(group)
                self._access.transact(engine, [Change(log=group, drop=True, meta=b"")])
            slot.deleted = True
            del self._slots[group]
            self._decoders.pop(group, None)
            self._catalog.forget(slot.identity)
