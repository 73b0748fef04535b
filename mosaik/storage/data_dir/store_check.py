"""The check that keeps a node from starting with an empty or outdated log, as with a wrong storage URL.

Theory of operation
-------------------
The data directory's manifest (`Manifest`) has an entry for each durable log. The entry is written after
the log is created and before consensus uses it, so a log without an entry has promised nothing.

A join checks the configured store in three steps. Each runs before the step that would create something:

1. `StoreCheck.open`: the store exists. Otherwise opening would create one, perhaps on an unmounted volume.
2. `StoreCheck.require_log`: the store holds the log. Otherwise an empty one would block `mosaik log copy`.
3. `StoreCheck.accept`: the log is the recorded replica, and not an older copy of it.

Identity decides, not location: a store may be moved or copied anywhere. The identity is the store id in the
log's hard state. Reset, restore and recovery give a log a *successor* of its store id (`next_store_id`), and
the check accepts successors. So these tools need no access to the data directory, and cannot crash between
changing the store and changing the manifest. An empty successor is accepted only in the recorded location:
anywhere else it is the source of an earlier copy that was reset afterwards.

A copy has the store id of its source, so the entry also holds a lower bound of the log's progress. It is
raised when the log is opened, when it first advances, and when it is closed. Commits do not update it,
so it misses a copy taken since then; peers detect such a rollback (`mosaik.consensus.faults.rollback`).

That is not enough while a copy is known to be level with the log: a crash could leave the entry at a progress
that the copy has too. So a log is marked as copied by the tool that copies it, and before it is accepted in
another location than last time. While the mark exists:

- A write counts only once its progress is in the entry (`record_write`). The first one that advances the log
  thus makes every copy an older one, also for 0.13, and removes the mark. Until then either store may serve.
- The node gives no new vote in its current term, because the progress does not show a vote. Afterwards it is
  in a later term, or has an entry of that term's leader, which no rival has.

Entries of earlier terms do not advance the progress either, but no leader commits by counting those.

A join with both another state machine and another store counts as a new group, even with the same key. That
group does not bootstrap unless the node also joins the old one (`logs_elsewhere`).

If the manifest of a stopped node is deleted, the next start writes it again. That start refuses an empty log
only if the data directory has another store's watermark that shows entries.

`mosaik.storage.data_dir.obsolete_entries` says when the entry of a deleted log is removed.

Every method blocks. Without a data directory nothing is recorded, and only a dangling link is refused.
"""

from collections.abc import Generator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from shlex import quote
from typing import Any, Final, cast
from weakref import WeakValueDictionary

from msgspec.structs import replace

from mosaik._system.forks import ForkSafeLock
from mosaik._util.logging import get_logger
from mosaik._util.urls import MASK
from mosaik.encoding.digest import short
from mosaik.errors import (
    ConfigError,
    CorruptEntry,
    StorageError,
    StorageMismatch,
    StorageUnavailable,
    UnexpectedStore,
)
from mosaik.primitives.membership import is_successor
from mosaik.storage.adapter.plugin import opens_by_url
from mosaik.storage.contract import Capability, LogIdentity
from mosaik.storage.data_dir.manifest import FORMAT, Manifest, ManifestEntry, MoveRecord
from mosaik.storage.data_dir.obsolete_entries import (
    remove_if_gone,
    remove_obsolete_entries,
    watermarks_in,
)
from mosaik.storage.data_dir.unrestored import Unrestored
from mosaik.storage.engine import Probe
from mosaik.storage.framework.format.watermark import Watermark
from mosaik.storage.framework.log import GroupLog, LogHost
from mosaik.storage.framework.pool import Store
from mosaik.storage.framework.store import EngineStore
from mosaik.storage.lasting import require_lasting_directory
from mosaik.storage.location import location_of, same_location, shown_location
from mosaik.storage.protocol import AnyStorage
from mosaik.storage.registry import normal_url, open_storage, probe_storage
from mosaik.storage.url import StorageURL, is_memory_url

_logger = get_logger(__name__)

#: The logs whose first entry failed to be written. It may be readable, yet not durable.
_unrecorded: set[tuple[Path, bytes]] = set()

_locks: Final[WeakValueDictionary[tuple[Path, str], ForkSafeLock]] = WeakValueDictionary()
_locks_lock: Final = ForkSafeLock()


def _lock_of(data_dir: Path, host: str = "") -> ForkSafeLock:
    """Return the lock that keeps a group from probing a store while another group creates or reads it.

    Each server has its own lock, so that an unresponsive server delays no other store.
    """
    with _locks_lock:
        return _locks.setdefault((data_dir, host), ForkSafeLock())


def _host(where: object) -> str:
    return normal_url(where).host if isinstance(where, str | StorageURL) else ""


def open_unrecorded(where: str | StorageURL | AnyStorage, *, peer: bytes) -> Store:
    """Open the store of a node that has no data directory, and so no record of where its logs are.

    The only check is that the store's path does not lead through a dangling symbolic link.
    """
    if not _host(where):
        probe = probe_storage(where, peer=peer, data_dir=None)
        if probe is not None and probe.dangling:
            raise _dangling(probe)
    return open_storage(where, peer=peer)


class StoreCheck:
    """Checks that a log is in the store that the node used last time.

    The data directory's manifest has an entry for each log, which records that store and the log's progress.
    While the log is open, this object also keeps that entry up to date.
    """

    def __init__(self, data_dir: Path, identity: LogIdentity, location: str = "") -> None:
        self._manifest: Final = Manifest(data_dir)
        self._unrestored: Final = Unrestored(data_dir)
        self._identity: Final = identity
        self._probe: Probe | None = None
        self._location = location
        self._recorded: ManifestEntry | None = None
        #: True while the accepted log has the mark. Any thread may read it.
        self.is_copied = False

    @property
    def _url(self) -> str:
        """The URL of the configured store without credentials, for error messages."""
        return shown_location(self._location)

    def open(self, where: str | StorageURL | AnyStorage, *, must_last: bool = False) -> Store:
        """Open a store, given as a name, a URL or an instance.

        A missing store is created only if the data directory has no record of a log that it should hold.
        With ``must_last``, the data directory must not be temporary either: the store would belong to a key
        that is about to be lost, and would refuse the node once that has its volume.
        """
        data_dir, peer = self._manifest.data_dir, self._identity.peer
        # This refuses an earlier format before an engine opens, and may rewrite, the store's files.
        self._manifest.get(self._identity)
        with _lock_of(data_dir, _host(where)):
            self._probe = probe = probe_storage(where, peer=peer, data_dir=data_dir)
            self._location = probe.url if probe else location_of(cast("str | StorageURL", where))
            self._refuse_source_of_move()
            if probe is not None and probe.missing:
                self._permit_creation(probe)
                if must_last:
                    require_lasting_directory(data_dir)
            with self._naming_the_expected_store():
                return open_storage(where, peer=peer, data_dir=data_dir)

    def require_log(self, store: Store) -> None:
        """Raise `UnexpectedStore` if the store lacks the log, unless the log is new or was reset."""
        if self._probe is None:
            self._location = store.shared.location
            self._refuse_source_of_move()
        entry, durable = self._entry(), _is_durable(store)
        if self._unrestored.groups() and not store.shared.has_log(self._identity.group):
            self._unrestored.refuse(self._identity.group)
        if _may_hold(store, self._identity, entry):
            return
        if entry is None:
            self._refuse_unlisted_stores()
        elif entry.reset:
            return
        elif not durable:
            what = "in memory" if is_memory_url(self._url) else f"in the volatile store {self._url}"
            raise self._refusal(entry, f"this node is configured to keep it {what}", copy=False)
        else:
            found = f"{self._url} holds no log of this group"
            raise self._refusal(entry, found, copy=not store.logs())

    def require_expected(self, log: GroupLog[Any]) -> None:
        """Raise `UnexpectedStore` if the log is another replica's, or older than the one this node had."""
        if log.hard_state.is_unfinished_copy and log.last_id.index:
            found = f"{self._url} is incomplete: `mosaik log copy` or `restore` was interrupted"
            raise UnexpectedStore(
                f"{found}. Repeat that command, or configure the previous store again", found=found
            )
        expected = self._manifest.get(self._identity)
        if expected is None or expected.reset:
            return
        if problem := _difference(expected, self._entry_for(log), suspect=log.suspect is not None):
            raise self._refusal(expected, f"{self._url} holds {problem}", occupied=True)

    def accept(self, log: GroupLog[Any]) -> None:
        """Check a log with `require_expected`, and then record its store in the data directory."""
        self.require_expected(log)
        self._unrestored.discard(self._identity.group)
        expected, found = self._manifest.get(self._identity), self._entry_for(log)
        live = expected if expected is not None and not expected.reset else None
        key = self._manifest.data_dir, self._identity.group
        if live is not None and not same_location(live.url, self._location):
            self._manifest.mark_copied([self._identity])
        self.is_copied = live is not None and self._manifest.is_copied(self._identity)
        if live is not None and live.store == found.store and key not in _unrecorded:
            self._recorded = live
            if self.is_copied:
                self.record(log)
            else:
                self.refresh(log)
            return
        if not _is_durable(log.store):
            return
        _unrecorded.add(key)
        self._manifest.put(found)
        _unrecorded.discard(key)
        self._recorded = found
        for other in self._manifest.with_key(self._identity.key):
            if other.machine != found.machine and _is_same_replica(other, found):
                self._manifest.remove(other)  # The log was rebound to another state machine.

    def logs_elsewhere(self) -> dict[bytes, str]:
        """After `accept`, return the URL of each used log with this key in another store, by group id."""
        if self._recorded is None:  # The store is volatile.
            return {}
        return {
            bytes.fromhex(each.group): shown_location(each.url)
            for each in self._manifest.with_key(self._identity.key)
            if each.progress[1] and not (each.reset or same_location(each.url, self._location))
        }

    def record_name(self, name: str) -> None:
        """Record the group's name in the data directory, after `accept`. A failure is only logged."""
        if not name or self._recorded is None:
            return
        with self._logging_failure():
            self._manifest.put_name(self._identity, name)

    def record_choice(self, *, is_configured: bool) -> None:
        """Record whether the configuration, and not ``with_log_storage``, chose the log's store."""
        if self._recorded is not None:
            self._manifest.set_configured(self._recorded, is_configured=is_configured)

    def record(self, log: GroupLog[Any]) -> None:
        """Record the log's store and progress durably in the data directory, or raise `StorageError`."""
        entry = self._entry_for(log)
        old = self._recorded or self._manifest.get(self._identity)
        if old is not None and old.store == entry.store:  # A suspect tail lowers no bound.
            entry = replace(entry, progress=max(old.progress, entry.progress))
        self._manifest.put(entry)
        self._recorded = entry

    def record_write(self, log: GroupLog[Any]) -> None:
        """After a write to a log that was copied to another store, record the log's new progress.

        The copy is then recognized as outdated. If this raises, the write must not be acknowledged.
        """
        old = self._recorded
        if self.is_copied and old is not None and self._entry_for(log).progress > old.progress:
            self.record(log)
            self._manifest.unmark_copied(self._identity)
            self.is_copied = False

    def refresh(self, log: GroupLog[Any]) -> None:
        """Update the log's progress in the data directory.

        A failure is only logged, because the recorded progress is a lower bound, and so stays true.
        """
        if (old := self._recorded) is None or log.store.poisoned is not None:
            return
        try:
            new = self._entry_for(log)
            if new != old and (new.store != old.store or new.progress >= old.progress):
                self._manifest.put(new)
                self._recorded = new
        except StorageError as error:
            _logger.warning("group %s: %s", short(self._identity.group), error)

    def restore(self) -> list[Path]:
        """Write the data directory's record of the log again if it was lost. Return the files written."""
        return self._manifest.restore(self._recorded) if self._recorded is not None else []

    def adopt(self, where: str, log: GroupLog[Any]) -> None:
        """Make sure that the node will accept a log that was just restored into the store ``where``.

        If the data directory's record of the log accepts it already, the record is kept, so that a trial
        restore does not lock the node out of its real store.
        """
        probe = probe_storage(where, peer=self._identity.peer, data_dir=self._manifest.data_dir)
        self._location = probe.url if probe else location_of(where)
        expected, found = None, self._entry_for(log)
        with suppress(UnexpectedStore):  # A corrupt entry is replaced.
            expected = self._manifest.get(self._identity)
        if expected is None or expected.reset or _difference(expected, found, suspect=False):
            self._manifest.put(found)
        self._unrestored.discard(self._identity.group)

    def release(self) -> None:
        """Record that the log is given up on purpose, so that the node may later start without it.

        Call this before deleting the log, so that a crash in between does no harm.
        """
        if self._recorded is not None:
            self._manifest.mark_reset(self._recorded)
            self._manifest.remove_name(self._identity)
            self.record_choice(is_configured=False)
            self._recorded = None

    def remove_entry(self, store: EngineStore) -> None:
        """Remove the record of the log, after `release` and the log's deletion. A failure is only logged."""
        with self._logging_failure():
            entry = self._manifest.get(self._identity)
            if entry is not None and entry.reset and same_location(entry.url, self._location):
                remove_if_gone(self._manifest, store, [entry])

    def remove_obsolete_entries(self, store: EngineStore) -> None:
        """Remove the records that earlier deletions have left, after `accept`. A failure is only logged."""
        if self._recorded is None:  # The store is volatile.
            return
        with self._logging_failure():
            remove_obsolete_entries(self._manifest, store, self._location)

    @contextmanager
    def _logging_failure(self) -> Generator[None]:
        try:
            yield
        except (StorageError, OSError) as error:
            _logger.warning("group %s: %s", short(self._identity.group), error)

    def _entry(self) -> ManifestEntry | None:
        """Return the data directory's record of this log, or None.

        If there is no current one, prefer the record of another log with the same group key that this store
        should hold.
        """
        own = self._manifest.get(self._identity)
        if (own is not None and not own.reset) or not _has_location(self._url):
            return own
        others = self._manifest.with_key(self._identity.key)
        here = (
            each for each in others if not each.reset and same_location(each.url, self._location)
        )
        return next(here, own)

    def _entries_here(self) -> list[ManifestEntry]:
        return [
            each for each in self._manifest.entries() if same_location(each.url, self._location)
        ]

    def _entry_for(self, log: GroupLog[Any]) -> ManifestEntry:
        hard, tail = log.hard_state, log.last_id
        # A leader never overwrites its own entries, so only this index never decreases within a term.
        index = tail.index if tail.term == hard.term else 0
        return ManifestEntry(
            format=FORMAT,
            group=self._identity.group.hex(),
            key=self._identity.key.hex(),
            machine=self._identity.machine,
            url=self._location,
            store=hard.store.hex(),
            progress=(hard.incarnation, hard.term, index),
            reset=False,
        )

    def _refuse_source_of_move(self) -> None:
        move = self._manifest.move()
        if move and move.phase != "copying" and same_location(move.source, self._location):
            raise moved_away_error(self._manifest, move)

    def _permit_creation(self, probe: Probe) -> None:
        """Raise `UnexpectedStore` if the missing store must not be created, as when it should hold a log."""
        own = self._entry()
        # A new group must not create the store in place of one that holds other groups' logs.
        entries = [own] if own is not None else self._entries_here()
        for entry in entries:
            if not entry.reset:
                raise self._refusal(entry, f"there is no store at {self._url}: {probe.missing}")
        if entries:
            _archive_watermark(probe.watermark)
        elif probe.dangling:
            raise _dangling(probe)
        else:
            self._refuse_unlisted_stores()
            if _has_no_marks(probe.watermark):  # All its logs were deleted, with their entries.
                _archive_watermark(probe.watermark)

    def _refuse_unlisted_stores(self) -> None:
        """Raise if another store in the data directory may hold this log, although no record says so.

        That happens if the data directory's manifest, which records the store of each log, was lost.
        """
        data_dir = self._manifest.data_dir
        own = self._probe.watermark if self._probe is not None else None
        with _lock_of(data_dir):
            for path in watermarks_in(data_dir):
                if own is not None and path.resolve() == own.resolve():
                    continue
                groups = _groups_with_entries(path)
                listed = self._manifest.entries() if groups else ()
                unlisted = groups - {bytes.fromhex(entry.group) for entry in listed}
                if self._identity.group in groups or unlisted:
                    found = f"this node is configured with {self._url}, which holds no log of this group"
                    raise UnexpectedStore(
                        f"{path} shows that another store holds entries that the manifest does not "
                        f"list, but {found}. Configure that store again; `mosaik log copy` can move it. "
                        f"To give its logs up, move that file and the store out of {data_dir}",
                        expected=str(path),
                        found=found,
                    )

    @contextmanager
    def _naming_the_expected_store(self) -> Generator[None]:
        try:
            yield
        except StorageMismatch as error:
            entry = self._entry()
            if error.part != "peer" or entry is None or entry.reset:
                raise
            found = f"{self._url} belongs to another node ({error})"
            raise self._refusal(entry, found, foreign=True) from error

    def _refusal(
        self,
        entry: ManifestEntry,
        found: str,
        *,
        copy: bool = True,
        occupied: bool = False,
        foreign: bool = False,
    ) -> UnexpectedStore:
        """Return the error for a store that lacks the expected log, with advice that fits the situation.

        ``found`` says what is there instead. With ``copy``, the configured store can be the target of `mosaik
        log copy`. An ``occupied`` one holds another log of the group. A ``foreign`` one belongs to another
        node, so it must not be reset.
        """
        expected = shown_location(entry.url)
        option = f"--data-dir {quote(str(self._manifest.data_dir))}"
        if same_location(entry.url, self._location):
            keep = "Put that store back, or mount its volume"
        elif copy and not (occupied or foreign) and _is_openable(entry.url, self._url):
            command = f"mosaik log copy {quote(expected)} {quote(self._url)} {option}"
            keep = (
                "Configure the expected store again; a call of with_log_storage overrides [storage] url. "
                f"Or {_move_remedy(entry.url)}, or run `{command}`"
            )
        elif occupied and _is_openable(entry.url, self._url):
            keep = (
                "Configure the expected store again. Or, if that is another store and intact, run "
                f"`mosaik storage delete {quote(self._url)} {option}`, and {_move_remedy(entry.url)}"
            )
        else:
            keep = (
                "Configure the expected store again; `mosaik log copy` can move it to a new store"
            )
        reset = f"run `mosaik log reset {option} --group {entry.group[:10]}`"
        if occupied and _is_openable(self._url):
            group = short(self._identity.group)
            reset = f"run `mosaik log reset {quote(self._url)} {option} --group {group}`"
        elif occupied or foreign:
            reset = f"configure an empty store and {reset}"
        older = ""
        # A move to a place outside the data directory keeps its source.
        if _is_outside(entry.url, self._manifest.data_dir):
            older = (
                ". If the expected store is lost, no other member has the data, and move_from has kept the "
                "old store, then first configure the old store without move_from, and give the reset no "
                "URL. The node then continues from the time of the move"
            )
        return UnexpectedStore(
            f"the log of group {entry.group[:10]} is expected in {expected} (store id "
            f"{entry.store[:10]}), but {found}. {keep}. To give that log up and start with an empty "
            f"one, losing what no other member holds, {reset}{older}",
            expected=expected,
            found=found,
            part="peer" if foreign else "store",
        )


def moved_away_error(manifest: Manifest, move: MoveRecord) -> UnexpectedStore:
    """Return the error for opening the old store after an unfinished move has switched to the new one."""
    source, target = shown_location(move.source), shown_location(move.target)
    found = f"the logs of {source} were moved to {target}"
    return UnexpectedStore(
        f"{found}. Start with the settings of that move again. To go back, set url to the old store, "
        f"and {_move_remedy(move.target)}. If the new store is lost, delete {manifest.move_path}; the "
        "old one is then accepted unless it is stale",
        expected=target,
        found=found,
    )


def _move_remedy(source: str) -> str:
    shown = shown_location(source)
    is_complete = not (_host(source) or MASK in shown)
    hint = "" if is_complete else ", with that store's credentials and options"
    return f'move the log by setting `move_from = "{shown}"` in [storage]{hint}'


def _dangling(probe: Probe) -> UnexpectedStore:
    url = shown_location(probe.url)
    return UnexpectedStore(
        f"there is no store at {url}: {probe.missing}. Mount the volume. To start with an empty log, "
        "create the link's target (an empty directory, or an empty file for a store in one file) or "
        "remove the link",
        expected=url,
        found=probe.missing,
    )


def _groups_with_entries(path: Path) -> set[bytes]:
    with suppress(StorageError):  # The error is reported when that store is opened.
        if (watermark := Watermark.open(path)) is not None:
            with closing(watermark):
                return {group for group in watermark.logs if watermark.mark(group).last_id.index}
    return set()


def _has_no_marks(path: Path | None) -> bool:
    with suppress(StorageError):  # The error is reported when the store is opened.
        if path is not None and (watermark := Watermark.open(path)) is not None:
            with closing(watermark):
                return not watermark.has_marks
    return False


def _has_location(url: str) -> bool:
    """Return False if a URL has neither a path nor a host, and so does not identify one store.

    That is the case for a `Storage` instance without a path: all instances of its class have the same URL.
    """
    try:
        parsed = StorageURL.parse(url)
    except ConfigError:
        return True
    return bool(parsed.path or parsed.host)


def _is_outside(url: str, data_dir: Path) -> bool:
    """Return True for a store in local files that are not in the data directory."""
    with suppress(ConfigError):
        parsed = StorageURL.parse(url)
        if not parsed.host and (path := parsed.file_path()) is not None:
            return not path.is_relative_to(data_dir.absolute())
    return False


def _is_openable(*urls: str) -> bool:
    """Return False if the command line tools cannot open one of these stores by its URL."""
    try:
        return all(_has_location(url) and opens_by_url(StorageURL.parse(url)) for url in urls)
    except ConfigError:
        return False


def _is_durable(store: Store | LogHost) -> bool:
    return Capability.KILL_SAFE in store.describe().capabilities


def _may_hold(store: Store, identity: LogIdentity, entry: ManifestEntry | None) -> bool:
    """Return False only if the store certainly has no log with this group key and state machine.

    The state machine may be that of ``identity``, or the one recorded in ``entry``.
    """
    try:
        shared = store.shared
        logs = [identity] if shared.has_log(identity.group) else shared.logs_with_key(identity.key)
        return any(
            entry is None or each.machine in {entry.machine, identity.machine} for each in logs
        )
    except CorruptEntry:
        # Opening the log reports the error, and creates no log beside an unreadable one.
        return True


def _is_same_replica(expected: ManifestEntry, found: ManifestEntry) -> bool:
    old, new = bytes.fromhex(expected.store), bytes.fromhex(found.store)
    return old == new or is_successor(new, old)


def _difference(expected: ManifestEntry, found: ManifestEntry, *, suspect: bool) -> str:
    """Describe why the log that was found is not the expected one; empty if it is."""
    in_place = found.store == expected.store or same_location(expected.url, found.url)
    if not _is_same_replica(expected, found) or not (in_place or any(found.progress)):
        what = "another replica's log" if any(found.progress) else "an empty log"
        return f"{what} (store id {found.store[:10]})"
    # A log with a corrupt tail is shorter until a leader has repaired it, and knows that.
    fields = 2 if suspect else 3
    if found.store == expected.store and found.progress[:fields] < expected.progress[:fields]:
        return (
            f"an older copy of it (incarnation, term and index are {found.progress}, and had reached "
            f"{expected.progress})"
        )
    return ""


def _archive_watermark(watermark: Path | None) -> None:
    """Rename the file that records what a missing store had acknowledged, after its logs were given up.

    Otherwise the new, empty store would be refused for having lost that data.
    """
    if watermark is None:
        return
    try:
        watermark.replace(watermark.with_name(f"{watermark.name}.reset"))
    except FileNotFoundError, NotADirectoryError:
        return
    except OSError as error:
        raise StorageUnavailable(f"{watermark} cannot be renamed: {error.strerror}") from error
