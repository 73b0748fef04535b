"""Opening a group's log, and what consensus needs to know of it to start."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar

from mosaik.consensus import RecoveredState
from mosaik.errors import (
    ConfigError,
    CorruptEntry,
    StorageClosed,
    StorageError,
    StoragePoisoned,
)
from mosaik.groups._host import HostNode
from mosaik.groups.config import GroupConfig
from mosaik.groups.runtime.log.repair_fetch import EntriesCallback
from mosaik.groups.runtime.log.storage_choice import StorageChoice, require_durable_identity
from mosaik.machines import Map, StateMachine
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import WriteBatch
from mosaik.primitives.membership import configuration_codec
from mosaik.storage import (
    Capability,
    Description,
    GroupLog,
    LogIdentity,
    Repairable,
    Store,
    Writer,
)
from mosaik.storage.backends.user.builtin import native_url
from mosaik.storage.data_dir.store_check import StoreCheck, open_unrecorded
from mosaik.storage.store.log import EngineLog
from mosaik.storage.store.ownership import check_supplied_log
from mosaik.storage.store.store import EngineStore
from mosaik.storage.url import is_memory_url

__all__ = [
    "CorruptLog",
    "OpenedLog",
    "open_corrupt_log",
    "open_log",
    "recover",
]

T = TypeVar("T")


#: Newest entries that consensus starts with in memory, in sealed bytes.
_NEWEST_BYTES: Final = 256 * 1024
_NEWEST_ENTRIES: Final = 1024


def recover(log: GroupLog[Any], peer: bytes) -> RecoveredState:
    """What a log holds, as consensus starts from it. Reads a few entries and scans nothing.

    Raises:
        CorruptEntry: a configuration entry that the hard state names is missing or damaged.
    """
    hard = log.hard_state
    configurations: list[tuple[int, Any]] = []
    suspect = log.suspect
    for index in hard.configs:
        if suspect is not None and index in suspect:
            continue  # not in force until a leader supplies it again
        entry = log.get(index)
        if entry is None:
            raise CorruptEntry(index, "the configuration that the hard state names is missing")
        configurations.append((index, configuration_codec.decode(entry.payload)))
    return RecoveredState(
        peer=peer,
        hard_state=hard,
        last_pruned=log.last_pruned,
        last_id=log.last_id,
        term_starts=log.term_starts,
        configurations=configurations,
        recent_entries=_newest(log),
        suspect=suspect.end if suspect is not None else 0,
        suspect_term=log.suspect_term,
    )


def _newest(log: GroupLog[Any]) -> list[Entry[Any]]:
    """Entries up to the last one, as many as fit. Halved until they do, since sizes are unknown."""
    last = log.last_id.index
    count = min(_NEWEST_ENTRIES, last - log.last_pruned.index)
    while count > 0:
        entries = log.get_range(last - count + 1, last, limit=_NEWEST_BYTES)
        if entries and entries[-1].index == last:
            return entries
        count //= 2
    return []


class OpenedLog:
    """A group's log, opened. Its store's writer thread does what blocks."""

    def __init__(
        self,
        writer: Writer,
        log: GroupLog[Any],
        identity: LogIdentity,
        recovered: RecoveredState,
        checksum_at_applied: int,
        store_check: StoreCheck | None = None,
    ) -> None:
        self._store_check = store_check
        self._term_recorded = store_check is None
        self._writer = writer
        self._log = log
        self.identity = identity
        self.recovered = recovered
        self.checksum_at_applied = checksum_at_applied
        """The checksum that the log holds at the index that was asked about at opening."""
        self.volatile = Capability.KILL_SAFE not in writer.store.describe().capabilities
        """The store does not outlive this process."""

    @property
    def store(self) -> object:
        """The store that holds the log, in this opening; logs of other groups may lie in it."""
        return self._writer.shared_store

    @property
    def is_remote(self) -> bool:
        """Whether the store may be lost without notice, so that it has to be looked after; see `check`."""
        return isinstance(self.store, EngineStore) and self.store.is_remote

    async def check(self) -> None:
        """Makes sure that the store is still this node's.

        Raises:
            StorageError: it is not.
        """
        if isinstance(self.store, EngineStore):
            await self._writer.call(self.store.check)

    def write(self, batch: WriteBatch[Any], done: Callable[[StorageError | None], None]) -> None:
        """Commits a batch; ``done`` gets None, or why not."""
        self._writer.write(self._log, batch, done)
        if not self._term_recorded and (hard := batch.hard_state) is not None:
            # From the first new term on, every copy taken before this opening is known to be stale.
            self._term_recorded = hard.term != self.recovered.hard_state.term
            if self._term_recorded:
                self._record_progress()

    def _record_progress(self) -> None:
        if self._store_check is not None:
            self._writer.run(partial(self._store_check.refresh, self._log), lambda _: None)

    def read(
        self,
        first: int,
        last: int,
        limit: int,
        done: Callable[[list[Entry[Any]] | StorageError], None],
    ) -> None:
        """Reads entries, after what was submitted before."""

        def on_result(outcome: list[Entry[Any]] | Exception) -> None:
            done(_as_storage_error(outcome) if isinstance(outcome, Exception) else outcome)

        self._writer.run(lambda: self._log.get_range(first, last, limit=limit), on_result)

    def read_for_repair(self, first: int, limit: int, on_entries: EntriesCallback) -> None:
        """Reads for others what can be read, be it part of this log at the moment or not."""
        _read_for_repair(self._writer, self.identity, first, limit, on_entries)

    @property
    def storage(self) -> GroupLog[Any]:
        """The log itself; to be touched in a `call` only."""
        return self._log

    def describe(self) -> Description:
        """What the store gives."""
        return self._writer.store.describe()

    async def call(self, work: Callable[[], T]) -> T:
        """Does something else that blocks, after what was submitted before."""
        return await self._writer.call(work)

    async def retire(self) -> None:
        """Forgets the log for good."""
        if self._store_check is not None:
            await self._writer.call(self._store_check.release)
        await self._writer.call(self._log.delete)

    async def close(self) -> None:
        """Finishes what was submitted and releases the store."""
        with suppress(StorageClosed):
            self._record_progress()
            self._writer.run(self._release, lambda _: None)
        await self._writer.close()

    def _release(self) -> None:
        if isinstance(self._log, EngineLog):
            self._log.slot.released = True


def _as_storage_error(error: Exception) -> StorageError:
    if isinstance(error, StorageError):
        return error
    # A driver's own exception says nothing about what is on the disk.
    poisoned = StoragePoisoned(f"the storage backend failed: {error!r}")
    poisoned.__cause__ = error
    return poisoned


class CorruptLog:
    """The log of a group while an entry of it is missed: nobody has started on it."""

    def __init__(self, writer: Writer, identity: LogIdentity) -> None:
        self._writer = writer
        self._identity = identity

    async def first_corrupt(self, index: int) -> int:
        """From where on entries have to be given back; see `Repairable`."""
        store, identity = self._writer.store, self._identity
        if not isinstance(store, Repairable):
            return index
        return await self._writer.call(lambda: store.first_corrupt(identity, index))

    async def repair(self, entries: Sequence[Entry[Any]]) -> bool:
        """Whether these were missing, and are there again; see `Repairable`."""
        store, identity = self._writer.store, self._identity
        return await self._writer.call(
            lambda: isinstance(store, Repairable) and store.repair(identity, entries)
        )

    def read_for_repair(self, first: int, limit: int, on_entries: EntriesCallback) -> None:
        """Reads for others what can be read; of what cannot nothing is heard."""
        _read_for_repair(self._writer, self._identity, first, limit, on_entries)

    async def close(self) -> None:
        """Releases the store."""
        await self._writer.close()


def _read_for_repair(
    writer: Writer, identity: LogIdentity, first: int, limit: int, on_entries: EntriesCallback
) -> None:
    def on_result(outcome: list[Entry[Any]] | Exception) -> None:
        if not isinstance(outcome, Exception):
            on_entries(outcome)

    store = writer.store
    if isinstance(store, Repairable):
        writer.run(partial(store.read_for_repair, identity, first, limit), on_result)


def _identity_of(config: GroupConfig, node: HostNode) -> LogIdentity:
    return LogIdentity(
        group=config.group_id,
        peer=node.peer,
        key=config.key.fingerprint,
        components=config.components,
    )


def _store_check(node: HostNode, identity: LogIdentity) -> StoreCheck | None:
    return StoreCheck(node.data_dir, identity) if node.data_dir is not None else None


async def _open_writer(choice: StorageChoice, node: HostNode, check: StoreCheck | None) -> Writer:
    chosen = choice.storage
    if chosen is None:
        raise ConfigError("no storage was chosen; resolve() the choice first")
    if not isinstance(chosen, GroupLog | Store):
        return await Writer.open(
            partial(check.open, chosen)
            if check
            else partial(open_unrecorded, chosen, peer=node.peer)
        )
    return Writer(chosen.store if isinstance(chosen, GroupLog) else chosen)


async def open_corrupt_log(
    choice: StorageChoice, config: GroupConfig, node: HostNode
) -> CorruptLog:
    """Opens the store of a log that is damaged, and not the log.

    Raises:
        StorageError: it cannot be opened.
    """
    identity = _identity_of(config, node)
    return CorruptLog(await _open_writer(choice, node, _store_check(node, identity)), identity)


async def open_log(
    choice: StorageChoice,
    config: GroupConfig,
    node: HostNode,
    machine: StateMachine[Any, Any, Any],
    applied: int,
    corruption: CorruptEntry | None = None,
) -> OpenedLog:
    """Opens the log of a group, off the event loop.

    Args:
        machine: the group's state machine; only its types are read.
        applied: an index whose checksum the caller wants to compare.
        damaged: what was found when the log was opened or read, and nobody could give back: it is to be
            opened without that, and what follows.

    Raises:
        CorruptEntry: an acknowledged entry is damaged.
        UnexpectedStore: the store is not the one that the data directory records.
        StorageError: it cannot be opened. ConfigError: it is not fit for this group.
    """
    identity = _identity_of(config, node)
    decode = Codec[Any](machine.command_type).decode
    former = machine.former_signature() if isinstance(machine, Map) else None
    supplied_log = choice.storage if isinstance(choice.storage, GroupLog) else None
    check = _store_check(node, identity)
    writer = await _open_writer(choice, node, check)

    def opened(marked_faulty: bool) -> OpenedLog:
        store = writer.store
        if supplied_log is None or marked_faulty:
            log: GroupLog[Any] = store.log(identity, decode)
        else:
            check_supplied_log(identity, supplied_log.identity, store.describe().url)
            log = supplied_log
        if check is not None:
            check.accept(log)
        entry = log.get(applied) if applied else None
        recovered = recover(log, node.peer)
        return OpenedLog(writer, log, identity, recovered, entry.checksum if entry else 0, check)

    def work() -> OpenedLog:
        _require_durability(choice, node, writer.store)
        if former is not None and isinstance(writer.shared_store, EngineStore):
            writer.shared_store.upgrade_machine(identity, former)
        if check is not None:
            check.require_log(writer.store)
        if supplied_log is None and isinstance(writer.shared_store, EngineStore):
            writer.shared_store.rebind_unused(identity, check.require_expected if check else None)
        if corruption is None or _is_readable(writer.store, identity, corruption.index):
            return opened(marked_faulty=False)
        earliest = corruption
        while _mark_faulty(writer.store, identity, earliest):
            try:
                return opened(marked_faulty=True)
            except CorruptEntry as error:
                if error.index >= earliest.index:
                    raise  # nothing was gained
                earliest = error
        raise earliest

    try:
        return await writer.call(work)
    except BaseException:  # a cancellation, too, closes the store
        await writer.close()
        raise


def _is_readable(store: Store, identity: LogIdentity, index: int) -> bool:
    """Whether an entry that was damaged can be read again: it may be given back after all."""
    if not index or not isinstance(store, Repairable):
        return False
    try:
        return store.log(identity).get(index) is not None
    except CorruptEntry:
        return False


def _mark_faulty(store: Store, identity: LogIdentity, corruption: CorruptEntry) -> bool:
    """Whether the log can be opened without a damaged entry and what follows: peers supply these."""
    if not corruption.index or not isinstance(store, Repairable):
        return False  # entry 0 is none: what is damaged is the log's record, and a vote may be lost
    return store.mark_faulty(identity, corruption.index)


def _require_durability(choice: StorageChoice, node: HostNode, store: Store) -> None:
    described = store.describe()
    if Capability.KILL_SAFE in described.capabilities:
        require_durable_identity(node, described.url)
    elif not choice.allow_volatile and not is_memory_url(described.url):
        raise ConfigError(
            f"the store {described.url} does not survive the death of its process under these settings; "
            "choose others, or say with_log_storage(..., allow_volatile=True)"
        )
