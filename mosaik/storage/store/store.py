"""An engine while an environment holds it: what a failure does to it, and how it is let go.

An exception from a write other than `StorageFull` means that nobody knows what the disk holds: the opening
is *poisoned* (rule 6). It serves nothing more, and the engine is released at once, so that the store can be
opened anew. So it is when the connection to a store on a server was lost, whoever noticed that.

An environment over any engine: the one place where a store is changed.

Theory of operation
-------------------
`commit` plans every batch against the state in memory (`mosaik.storage.store.batch`), lowers watermarks below
what the plans remove, hands all changes to the engine as one transaction, and only then lets the new
states be seen. An exception from the engine other than `StorageFull` means that nobody knows what the disk
holds: the environment is *poisoned* (rule 6). It serves nothing more, and can be opened anew at once.

Opening comes in `mosaik.storage.store.ownership` and `mosaik.storage.store.crash_recovery`. A lock serialises callers,
since an engine is used by one thread at a time; in a running node there is only the writer thread.
"""

from __future__ import annotations

import errno
import logging
import os
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final, TypeVar, overload

from msgspec.structs import replace

from mosaik.errors import (
    CorruptEntry,
    InvalidBatch,
    MosaikError,
    StorageClosed,
    StorageFull,
    StorageLocked,
    StorageLost,
    StorageMismatch,
    StoragePoisoned,
    StorageUnavailable,
)
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import HardState, LogId, WriteBatch
from mosaik.primitives.ids import short
from mosaik.storage.contract import Description, GroupLog, LogIdentity, SyncMode
from mosaik.storage.engine import Change, Engine, Fenced
from mosaik.storage.store.batch import Plan, plan
from mosaik.storage.store.catalog import Catalog, noted
from mosaik.storage.store.fork_safety import ForkSafeLock, close
from mosaik.storage.store.format.metadata import (
    STORE_KEY,
    LogRecord,
    StoreRecord,
    log_record,
    store_record,
)
from mosaik.storage.store.format.segments import ReadSegments, all_segments
from mosaik.storage.store.format.watermark import Header, Mark, Watermark
from mosaik.storage.store.log import EngineLog, InspectedLog, LogSlot
from mosaik.storage.store.ownership import (
    check_components,
    check_identity,
    new_log_record,
    plain_identity,
    reset_log_record,
)
from mosaik.storage.store.rollback import succeeded
from mosaik.storage.store.verify import verify

__all__ = ["EngineStore", "HeldEngine"]


_logger = logging.getLogger(__name__)


class HeldEngine:
    """Holds an engine until it is closed or poisoned. The base of `EngineStore`, which says what is
    done with it."""

    def __init__(
        self,
        engine: Engine,
        *,
        url: str,
        watermark: Watermark | None,
        released: Callable[[bool], None],
    ) -> None:
        self._engine: Engine | None = engine
        self.url: Final = url
        self._watermark = watermark
        self._released = released
        self._description = engine.describe()
        self._poison: BaseException | None = None
        self._lock = ForkSafeLock()
        self._pid = os.getpid()

    @property
    def poisoned(self) -> BaseException | None:
        """What poisoned this opening, if anything did."""
        return self._poison

    @property
    def closed(self) -> bool:
        """Nothing can be done with it any more, whoever closed it."""
        return self._engine is None

    @property
    def is_remote(self) -> bool:
        """Whether it may be lost without notice, so that it has to be looked after; see `check`."""
        return isinstance(self._engine, Fenced)

    def check(self) -> None:
        """Makes sure that the store is still this opening's, which ends otherwise.

        Raises:
            StorageLost, StorageLocked: it is not. StoragePoisoned, StorageClosed.
        """
        with self._lock, self._mapped():
            engine = self._usable()
            if isinstance(engine, Fenced):
                try:
                    engine.check()
                except StorageLocked as error:
                    self._poisoned_by(error)
                    raise

    # -- writing ----------------------------------------------------------------------------------

    def transact(self, engine: Engine, changes: list[Change]) -> None:
        try:
            engine.commit(changes)
        except StorageFull:
            raise
        except BaseException as error:  # an interrupted commit, too, may or may not be on the disk
            self._poisoned_by(error)
            if isinstance(error, StorageLocked):
                raise  # nothing was written: the store is somebody else's now
            if isinstance(error, Exception):
                raise self._unknown() from error
            raise
        if self._watermark is not None:
            self._watermark.committed()

    def _guard_mark(self, action: Callable[[], None]) -> None:
        """Watermark writes are writes: one that fails poisons too, unless there was merely no room."""
        try:
            action()
        except OSError as error:
            if error.errno in {errno.ENOSPC, errno.EDQUOT}:
                raise StorageFull("no space for the watermark", url=self.url) from error
            self._poisoned_by(error)
            raise self._unknown() from error

    # -- poison and release -------------------------------------------------------------------------

    def _usable(self, slot: LogSlot | None = None) -> Engine:
        if self._poison is not None:
            raise self._unknown() from self._poison
        if self._engine is None:
            raise StorageClosed("the store is closed", url=self.url)
        if self._pid != os.getpid():
            raise StorageClosed("a store does not pass to a forked process", url=self.url)
        if slot is not None and slot.deleted:
            raise StorageClosed(
                f"the log of group {slot.identity.group[:5].hex()} was retired", url=self.url
            )
        return self._engine

    def _unknown(self) -> StoragePoisoned:
        if isinstance(self._poison, StorageLost):
            return StorageLost(
                "the connection to the server was lost; open the store again to see what it holds",
                url=self.url,
            )
        return StoragePoisoned(
            "a write or sync failed, so what the disk holds is unknown; open the store again to see",
            url=self.url,
        )

    def _poisoned_by(self, error: BaseException) -> None:
        self._poison = error
        _logger.error("%s is poisoned: %s: %s", self.url, type(error).__name__, error)
        try:
            self._release(clean=False)
        except Exception as release:  # noqa: BLE001
            # The first failure is what matters; the second says nothing new of the disk.
            error.add_note(f"closing the engine then failed, too: {release!r}")

    def _let_go(self) -> None:
        """Releases the store; a driver's own error becomes `StorageUnavailable`."""
        try:
            self._release(clean=self._poison is None)
        except MosaikError:
            raise
        except Exception as error:  # a driver may raise anything
            raise StorageUnavailable(f"closing failed: {error}", url=self.url) from error

    def _release(self, *, clean: bool) -> None:
        engine, self._engine = self._engine, None
        if engine is None:
            return
        durable = False
        try:
            try:
                if clean and self._description.sync is SyncMode.OS:
                    engine.sync()
            finally:
                close(engine)
            durable = clean
        finally:
            self._released(durable)

    @contextmanager
    def _mapped(self) -> Generator[None]:
        try:
            yield
        except StoragePoisoned as error:
            # The connection was lost: nobody else is to be given this opening.
            if self._poison is None:
                self._poisoned_by(error)
            raise
        except MosaikError:
            raise
        except Exception as error:  # as above
            raise StorageUnavailable(f"reading failed: {error}", url=self.url) from error


C = TypeVar("C")


class EngineStore(HeldEngine):
    """Implements `Store` over an engine that is open and settled.

    Args:
        engine: what this now owns.
        key: equal for two openings of the same store.
        url: for messages.
        record: whose store it is.
        watermark: the store's, if it has files.
        released: called once when the engine has been let go; the argument says whether cleanly.
    """

    def __init__(
        self,
        engine: Engine,
        *,
        key: str,
        url: str,
        record: StoreRecord,
        watermark: Watermark | None,
        released: Callable[[bool], None],
    ) -> None:
        super().__init__(engine, url=url, watermark=watermark, released=released)
        self._key = key
        self._record = record
        self.catalog: Final = Catalog(engine, watermark, url)
        self._slots: dict[bytes, LogSlot] = {}

    # -- the contract -------------------------------------------------------------------------------

    @property
    def key(self) -> str:
        return self._key

    @overload
    def log(self, identity: LogIdentity, decode: None = None) -> EngineLog[Any]: ...
    @overload
    def log(self, identity: LogIdentity, decode: Callable[[bytes], C]) -> EngineLog[C]: ...
    def log(
        self, identity: LogIdentity, decode: Callable[[bytes], Any] | None = None
    ) -> EngineLog[Any]:
        with self._lock:
            engine = self._usable()
            check_identity(identity, self._record, self.url)
            identity = plain_identity(identity)
            slot = self._slots.get(identity.group)
            if slot is None:
                with self._mapped():
                    self._upgrade(identity, identity)
                    slot = self._open(engine, identity)
                self._slots[identity.group] = slot
            check_components(identity, slot.identity, self.url)
            slot.released = False
            return EngineLog(self, slot, decode)

    def first_corrupt(self, identity: LogIdentity, index: int) -> int:
        with self._lock, self._mapped():
            self._usable()
            check_identity(identity, self._record, self.url)
            return self.catalog.first_corrupt(bytes(identity.group), index)

    def repair(self, identity: LogIdentity, entries: Sequence[Entry[Any]]) -> bool:
        with self._lock:
            engine = self._usable()
            check_identity(identity, self._record, self.url)
            with self._mapped():
                change = self.catalog.repair(bytes(identity.group), entries)
            if change is not None:
                self.transact(engine, [change])
            return change is not None

    def read_for_repair(self, identity: LogIdentity, first: int, limit: int) -> list[Entry[Any]]:
        with self._lock, self._mapped():
            self._usable()
            check_identity(identity, self._record, self.url)
            return self.catalog.read_for_repair(bytes(identity.group), first, limit)

    def mark_faulty(self, identity: LogIdentity, first: int) -> bool:
        with self._lock:
            engine, group = self._usable(), bytes(identity.group)
            check_identity(identity, self._record, self.url)
            with self._mapped():
                if first <= self.catalog.get(group).last_pruned.index:
                    return True  # pruned since it was read: nobody misses it
                if (found := self.catalog.mark_faulty(group, first)) is None:
                    return False
            record, state = found
            self.transact(engine, [Change(log=group, meta=log_record.encode(record))])
            slot = self._slots.setdefault(group, LogSlot(record.identity, state))
            slot.state = state  # for every handle that there is
            return True

    def trust(self, group: bytes) -> bool:
        """Ends what `mark_faulty` began, if all that lies there can be read again by now.

        Returns:
            Whether there was anything to end, and it could be.

        Raises:
            StorageLocked: the log is open.
        """
        with self._lock:
            engine = self._unopened(group)
            with self._mapped():
                record = self.catalog.trust(group)
            if record is not None:
                self.transact(engine, [Change(log=group, meta=log_record.encode(record))])
            return record is not None

    def holds(self, group: bytes) -> bool:
        """Return True if the store holds this group's log.

        Raises:
            CorruptEntry: the log's record is corrupt, or was lost.
        """
        with self._lock, self._mapped():
            self._usable()
            return self.catalog.find(bytes(group)) is not None

    def logs(self) -> list[LogIdentity]:
        with self._lock, self._mapped():
            self._usable()
            return [self.catalog.identity(key) for key in self.catalog.groups()]

    def commit(self, batches: Sequence[tuple[GroupLog[Any], WriteBatch[Any]]]) -> None:
        with self._lock:
            engine = self._usable()
            if (watermark := self._watermark) is not None and watermark.overdue:
                self._guard_mark(watermark.flush)
            with self._mapped():
                plans = self._plan(batches, engine)
            if plans:
                self._apply(engine, plans)

    def verify(self, log: GroupLog[Any], report: Callable[[int], None] | None = None) -> None:
        self._slot_of(log)
        verify(log, self.url, report)

    def describe(self) -> Description:
        return self._description

    def idle(self) -> None:
        with self._lock:
            self._usable()
            if self._watermark is not None:
                self._guard_mark(self._watermark.flush)

    def close(self) -> None:
        with self._lock:
            if self._engine is None or self._pid != os.getpid():
                return
            try:
                if self._watermark is not None:
                    self._guard_mark(self._watermark.flush)
            finally:
                self._let_go()

    # -- for logs -----------------------------------------------------------------------------------

    @contextmanager
    def reading(self, slot: LogSlot) -> Generator[ReadSegments]:
        """Holds the engine for reads of one log; a driver's own error becomes `StorageUnavailable`."""
        with self._lock, self._mapped():
            self._usable(slot)
            yield self.catalog.rows(slot.identity.group)

    def delete_log(self, slot: LogSlot) -> None:
        """See `GroupLog.delete`."""
        with self._lock:
            engine = self._usable(slot)
            log = slot.identity.group
            with self._remarked((log, slot.state.mark)):
                if self._watermark is not None:
                    self._guard_mark(partial(self._watermark.forget, log))
                self.transact(engine, [Change(log=log, drop=True, meta=b"")])
            slot.deleted = True
            del self._slots[log]

    def move(self, old: bytes, identity: LogIdentity) -> None:
        """Gives the log ``old`` another identity; see `mosaik.admin.rebind`. It must not be open.

        Raises:
            StorageLocked: the log is open. `StorageMismatch`: the store is another node's.
            CorruptEntry: it lacks what was acknowledged; nothing was done.
        """
        with self._lock:
            check_identity(identity, self._record, self.url)
            new = bytes(identity.group)
            engine = self._unopened(old, new)
            record = self.catalog.get(old)
            # Cut short, a move of a damaged log would lose the mark that tells of the damage.
            _ = self.catalog.state(record)
            meta = log_record.encode(replace(record, identity=plain_identity(identity)))
            # Rows without a record are no log yet. What an interrupted move left is dropped first.
            self.transact(engine, [Change(log=new, drop=True)])
            for rows in all_segments(self.catalog.rows(old)):
                self.transact(engine, [Change(log=new, segments=rows)])
            watermark, mark = self._watermark, self.catalog.mark(old)
            with self._remarked((old, mark)):
                if watermark is not None:
                    self._guard_mark(partial(watermark.forget, old))
                self.transact(
                    engine, [Change(log=new, meta=meta), Change(log=old, drop=True, meta=b"")]
                )
            if watermark is not None:
                watermark.acknowledge(new, mark)
                self._guard_mark(watermark.flush)

    def refound(self, group: bytes, hard_state: HardState, entry: Entry[Any]) -> None:
        """Makes what is good of a log the beginning of another history; see `mosaik.admin.force_new.plan`.

        Raises:
            StorageLocked: the log is open. `CorruptEntry`: its end is damaged.
            StorageMismatch: it does not end where the entry begins.
        """
        with self._lock:
            engine = self._unopened(group)
            record = self.catalog.get(group)
            state, rows = self.catalog.state(record), self.catalog.rows(group)
            if state.last_id != LogId(entry.term, entry.index - 1, entry.previous):
                raise StorageMismatch("the log ends elsewhere by now", url=self.url)
            batch: WriteBatch[Any] = WriteBatch(truncate_from=entry.index, entries=[entry])
            state, whose = replace(state, hard_state=hard_state), record.identity
            store, ours = self._succeeded(engine, group)
            made = plan(batch, state, rows, store=store, identity=whose, url=self.url)
            after = replace(made.after, revision=record.revision + 1)
            meta = log_record.encode(after.record(store, whose))
            self._begin_anew(engine, replace(made.change, meta=meta), ours)
            if self._watermark is not None:
                self._watermark.acknowledge(group, after.mark)
                self._guard_mark(self._watermark.flush)

    # -- for tools ----------------------------------------------------------------------------------

    @property
    def record(self) -> StoreRecord:
        """Whose store it is, and its id."""
        return self._record

    @property
    def header(self) -> Header | None:
        """What the watermark says of the store's last opening; None without a watermark."""
        return self._watermark.header if self._watermark is not None else None

    def survey(self) -> list[tuple[bytes, LogIdentity | CorruptEntry]]:
        """The groups whose logs the store holds or should hold, each with its identity or what is wrong."""
        with self._lock, self._mapped():
            self._usable()
            return self.catalog.survey()

    def look(self, group: bytes) -> InspectedLog:
        """A log as it lies there, damaged or not; nothing is written to it.

        Raises:
            CorruptEntry: there is no such log, or its record is damaged.
            StorageLocked: the log is open.
        """
        with self._lock, self._mapped():
            self._unopened(group)
            slot, mark, trouble, lost, awaited = self.catalog.look(group)
            return InspectedLog(EngineLog(self, slot, None), mark.last_id, trouble, lost, awaited)

    def empty(self, group: bytes) -> HardState | None:
        """Gives a log up, damaged or not, for one that never held anything, with a new store id.

        Returns:
            What the new log remembers; None when nobody can say whose it was: its node makes it anew.

        Raises:
            StorageLocked: the log is open.
        """
        with self._lock:
            engine, fresh = self._unopened(group), None
            store, ours = self._succeeded(engine, group)
            with suppress(CorruptEntry):
                old = self.catalog.get(group)
                fresh = reset_log_record(old, store, old.hard_state.store)
            meta = log_record.encode(fresh) if fresh is not None else b""
            self._begin_anew(engine, Change(log=group, drop=True, meta=meta), ours)
            # Not before: should this be cut short, a damaged log without its mark would pass for whole.
            if self._watermark is not None:
                self._guard_mark(partial(self._watermark.forget, group))
            return fresh.hard_state if fresh is not None else None

    def _succeeded(self, engine: Engine, group: bytes) -> tuple[bytes, StoreRecord]:
        """The store that the record of a log which is begun anew names, and this store's own record then."""
        if self._watermark is None and isinstance(engine, Fenced):
            return succeeded(engine, self._record, group, self.url)
        return self._record.store, self._record

    def _begin_anew(self, engine: Engine, change: Change, ours: StoreRecord) -> None:
        renamed = ours != self._record
        own = [Change(log=STORE_KEY, meta=store_record.encode(ours))] if renamed else []
        self.transact(engine, [change, *own])
        self._record = ours

    # -- writing ------------------------------------------------------------------------------------

    def _plan(
        self, batches: Sequence[tuple[GroupLog[Any], WriteBatch[Any]]], engine: Engine
    ) -> list[tuple[LogSlot, Plan]]:
        plans: list[tuple[LogSlot, Plan]] = []
        seen: set[bytes] = set()
        for log, batch in batches:
            slot = self._slot_of(log)
            self._usable(slot)
            group = slot.identity.group
            if slot.view:
                raise InvalidBatch(f"{log!r} is a view of a log; open it to write", url=self.url)
            if group in seen:
                raise InvalidBatch(
                    f"two batches for group {group[:5].hex()} in one commit; join them into one",
                    url=self.url,
                )
            seen.add(group)
            if not batch.is_empty:
                read = self.catalog.rows(group)
                store, identity = self._record.store, slot.identity
                made = plan(batch, slot.state, read, store=store, identity=identity, url=self.url)
                plans.append((slot, made))
        return plans

    def _apply(self, engine: Engine, plans: list[tuple[LogSlot, Plan]]) -> None:
        with self._remarked(*[(slot.identity.group, slot.state.mark) for slot, _ in plans]):
            for slot, made in plans:
                if made.cut is not None and self._watermark is not None:
                    self._guard_mark(partial(self._watermark.lower, slot.identity.group, made.cut))
            self.transact(engine, [made.change for _, made in plans])
        for slot, made in plans:
            slot.state = made.after
            self._acknowledge(slot)

    @contextmanager
    def _remarked(self, *marks: tuple[bytes, Mark]) -> Generator[None]:
        """For want of room logs stay as they are; their marks, which may have been lowered, are to follow."""
        try:
            yield
        except StorageFull:
            if self._watermark is not None:
                for log, mark in marks:
                    self._watermark.acknowledge(log, mark)
            raise

    def _acknowledge(self, slot: LogSlot) -> None:
        if self._watermark is not None:
            self._watermark.acknowledge(slot.identity.group, slot.state.mark)

    def _unopened(self, *groups: bytes) -> Engine:
        engine = self._usable()
        if any(group in self._slots for group in groups):
            raise StorageLocked("the log is open; close its group first", url=self.url)
        return engine

    # -- opening a log ------------------------------------------------------------------------------

    def upgrade_machine(self, identity: LogIdentity, former: bytes) -> None:
        """Gives this identity to a log that an earlier version stored under the machine signature ``former``.

        Does nothing if there is no such log, or if it differs in anything else.
        """
        with self._lock, self._mapped():
            self._usable()
            check_identity(identity, self._record, self.url)
            identity = plain_identity(identity)
            self._upgrade(
                identity,
                replace(identity, components={**identity.components, "machine": former.hex()}),
            )

    def rebind_unused(
        self, identity: LogIdentity, require: Callable[[GroupLog[Any]], None] | None
    ) -> None:
        """Gives this identity to a never used log that differs only in parameters or validators.

        Such a log has promised nothing; a join that its peers refused leaves one behind. It keeps its store
        id, so the data directory's manifest stays right. Does nothing if there is none, or if it is in use.

        Args:
            require: is shown the log first, and raises if it must be left alone.
        """
        with self._lock:
            self._usable()
            check_identity(identity, self._record, self.url)
            with self._mapped():
                old = self.catalog.unused(plain_identity(identity))
            if old is None:
                return
            if (slot := self._slots.get(old)) is not None:
                if not slot.released:
                    return
                slot.deleted = True
                del self._slots[old]
            if require is not None:
                require(self.look(old).log)
            self.move(old, identity)
        what = "%s: the log of group %s was never used, and now is that of group %s"
        _logger.info(what, self.url, short(old), short(identity.group))

    def _upgrade(self, identity: LogIdentity, stored_as: LogIdentity) -> None:
        """Moves a log that an earlier version stored under another group id to the present id."""
        if self.catalog.find(identity.group) is not None:
            return
        former = self.catalog.former(stored_as)
        if former is None:
            return
        try:
            self.move(former, identity)
        except CorruptEntry as error:
            # Index 0: entries cannot be repaired from peers under an id that the log does not have yet.
            raise CorruptEntry(
                0,
                f"the log of group {short(former)} cannot be moved to its new group id, because entry "
                f"{error.index} is corrupt ({error.reason}); let the previous version of mosaik repair it, "
                "or run `mosaik log reset` to rejoin as a new member",
                url=self.url,
            ) from error
        what = "%s: moved the log of group %s to its new group id %s"
        _logger.info(what, self.url, short(former), short(identity.group))

    def _open(self, engine: Engine, identity: LogIdentity) -> LogSlot:
        record = self.catalog.find(identity.group) or self._make(engine, identity)
        state = self.catalog.state(record)
        if state.suspect is not None and state.suspect.end > record.suspect:
            after, since = noted(record, state)
            try:
                self.transact(engine, [Change(log=identity.group, meta=log_record.encode(after))])
            except StorageFull:
                # The first batch notes it. Until then mark and rows stay as they are, and tell it again.
                return LogSlot(record.identity, state)
            state = since
        slot = LogSlot(record.identity, state)
        # What is shown is durable and will be counted on, acknowledged before or not.
        self._acknowledge(slot)
        return slot

    def _make(self, engine: Engine, identity: LogIdentity) -> LogRecord:
        """Makes a log; returns its record."""
        self.catalog.require_empty(identity)
        record = new_log_record(identity, self._record.store)
        meta = log_record.encode(record)
        # Rows without a record are what a move that was cut short has left.
        self.transact(engine, [Change(log=identity.group, drop=True, meta=meta)])
        return record

    def _slot_of(self, log: GroupLog[Any]) -> LogSlot:
        if not isinstance(log, EngineLog) or log.store is not self:
            raise InvalidBatch(f"{log!r} is not a log of this store", url=self.url)
        return log.slot

    def __repr__(self) -> str:
        state = "poisoned" if self._poison else "open" if self._engine else "closed"
        return f"EngineStore({self.url}, {state}, {len(self._slots)} logs)"
