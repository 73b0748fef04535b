"""`EngineAccess`: the way to an open store's engine, which ends when the store is closed or has failed.

If the engine raises anything but `StorageFull` from a write, the contents of the disk are unknown. The store
is then poisoned (see `mosaik.storage.contract`), and releases the engine at once so that the store can
be reopened. Losing the connection to a remote store has the same effect, whichever call detects it.
"""

import os
from collections.abc import Callable, Generator
from contextlib import contextmanager, nullcontext, suppress
from typing import Final

from mosaik._system.forks import ForkSafeLock
from mosaik._util.logging import get_logger
from mosaik._util.urls import mask_urls_in
from mosaik.errors import (
    MosaikError,
    StorageClosed,
    StorageError,
    StorageFull,
    StorageLocked,
    StorageLost,
    StoragePoisoned,
    StorageUnavailable,
)
from mosaik.storage.engine import INTERRUPTS, Change, Engine, Fences, HasEpoch, TooManyLogs
from mosaik.storage.framework.file_guard import FileGuard
from mosaik.storage.framework.fork_safety import close_engine
from mosaik.storage.framework.format.metadata import StoreMetadata
from mosaik.storage.framework.format.sync_failure import SyncFailure
from mosaik.storage.framework.format.watermark import Watermark
from mosaik.storage.framework.state import LogSlot
from mosaik.storage.stacks import with_origin

#: The logger of a store and all its parts. Applications configure this name.
logger: Final = get_logger("mosaik.storage.store.store")


class EngineAccess:
    """Runs transactions on an engine, and poisons the store if their outcome is unknown.

    Attributes:
        lock: Serializes all use of the engine. The methods here expect that their caller holds it.
        engine: The engine, or None once it is released.
        poison: The error after which the store refuses all calls, or None.
        metadata: The store's own record, as it was committed last.
    """

    def __init__(
        self,
        engine: Engine,
        *,
        url: str,
        metadata: StoreMetadata,
        watermark: Watermark | None,
        guard: FileGuard | None,
        sync_failure: SyncFailure,
        released: Callable[[], None],
    ) -> None:
        self.lock = ForkSafeLock()
        self.engine: Engine | None = engine
        self.poison: BaseException | None = None
        self.metadata = metadata
        self.url: Final = url
        self.remote: Final = engine if isinstance(engine, HasEpoch) else None
        self.sync_failure: Final = sync_failure
        self._watermark = watermark
        self._guard = guard
        self._on_release = released
        self._pid = os.getpid()

    @property
    def is_remote(self) -> bool:
        """True if the store is open on a server, where another process could take it over."""
        return self.remote is not None and self.engine is not None

    @property
    def needs_fence(self) -> bool:
        """True if processes that opened this remote store earlier can still write to it."""
        return isinstance(self.remote, Fences) and not self.remote.has_fenced

    @property
    def is_open_here(self) -> bool:
        """True if the engine is open, and this process is not a forked child of the one that opened it."""
        return self.engine is not None and self._pid == os.getpid()

    def require_usable(self, slot: LogSlot | None = None) -> Engine:
        """Return the engine. Raise `StorageError` if the store has failed or closed, or the log is gone."""
        if self.poison is not None:
            raise self.poisoned_error() from self.poison
        if self.engine is None:
            raise StorageClosed("the store is closed", url=self.url)
        if self._pid != os.getpid():
            raise StorageClosed("a store cannot be used in a forked process", url=self.url)
        if slot is not None and slot.deleted:
            raise StorageClosed(
                f"the log of group {slot.identity.group[:5].hex()} was deleted", url=self.url
            )
        return self.engine

    @contextmanager
    def translate_errors(self) -> Generator[None]:
        """Convert a driver's exception from a read into `StorageUnavailable`."""
        try:
            yield
        except StoragePoisoned as error:
            # The engine lost its connection. Poison the store so that the pool stops sharing it.
            if self.poison is None:
                self.mark_poisoned(error)
            raise
        except (MosaikError, *INTERRUPTS):
            raise
        except BaseException as error:  # A driver may raise anything.
            raise StorageUnavailable(
                f"reading failed: {with_origin(error)}", url=self.url
            ) from error

    def transact(self, engine: Engine, changes: list[Change]) -> None:
        """Commit changes as one transaction.

        After any failure but `StorageFull` or `TooManyLogs`, the store refuses all calls until it is
        reopened.
        """
        guard = self._guard
        if guard is not None and guard.obstacle:
            raise StorageFull(guard.obstacle, url=self.url)
        try:
            engine.commit(changes)
        except StorageFull, TooManyLogs:
            raise
        except BaseException as error:  # The outcome of an interrupted commit is unknown, too.
            if guard is not None and guard.must_outlast(error):
                raise StorageFull(guard.obstacle, url=self.url) from error
            if not isinstance(error, StorageLocked):
                self.sync_failure.record(error)
            self.mark_poisoned(error)
            if isinstance(error, StorageLocked):
                raise  # Nothing was written: another process owns the store now.
            if not isinstance(error, INTERRUPTS):
                raise self.poisoned_error() from error
            raise
        if self._watermark is not None:
            self._watermark.record_commit()
        if guard is not None:
            guard.on_commit(changes)

    def change_files(self, work: Callable[[], object]) -> None:
        """Run ``work``, in which the engine rewrites its files. It fails as `transact` does."""
        try:
            with self._guard.replacing_files() if self._guard else nullcontext():
                work()
        except StorageFull:
            raise
        except BaseException as error:  # The engine may be closed, or a sync may have failed.
            self.sync_failure.record(error)
            self.mark_poisoned(error)
            if not isinstance(error, INTERRUPTS):
                raise self.poisoned_error() from error
            raise

    def poisoned_error(self) -> StorageError:
        """Return the error with which a poisoned store refuses a call."""
        if self._guard is not None and self._guard.lost:
            return self._guard.error()
        if isinstance(self.poison, StorageLost):
            return StorageLost(
                "the connection to the server was lost, or the server failed a write; open the store "
                "again to see what it holds",
                url=self.url,
            )
        assert self.poison is not None
        return StoragePoisoned(
            "a write or sync failed, so what the disk holds is unknown; open the store again. "
            f"The failure: {with_origin(self.poison)}",
            url=self.url,
        )

    def mark_poisoned(self, error: BaseException) -> None:
        """Refuse all further calls because of ``error``, and release the engine."""
        self.poison = error
        text = mask_urls_in(str(error))
        logger.error("%s is poisoned: %s: %s", self.url, type(error).__name__, text)
        if self.is_remote and self._watermark is not None:
            with suppress(OSError):  # The next server may be a standby that lacks the last commits.
                self._watermark.flush()
        try:
            self.close()
        except MosaikError as close_error:
            # The first failure is the one to report. The second adds nothing about the disk.
            error.add_note(
                f"closing the engine then failed, too: {close_error.__cause__ or close_error!r}"
            )

    def close(self) -> None:
        """Release the engine, and convert a driver's exception into `StorageUnavailable`."""
        try:
            self._release()
        except (MosaikError, *INTERRUPTS):
            raise
        except BaseException as error:  # A driver may raise anything.
            raise StorageUnavailable(
                f"closing failed: {with_origin(error)}", url=self.url
            ) from error

    def _release(self) -> None:
        engine, self.engine = self.engine, None
        if engine is None:
            return
        try:
            if self._guard is not None:
                self._guard.close_engine(engine)
            else:
                close_engine(engine)
        finally:
            self._on_release()
