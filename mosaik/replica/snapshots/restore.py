"""The search for a snapshot from which the state machine can be restored.

Theory of operation
-------------------
The recorded snapshot is tried first, then older ones from which the log continues, then the whole log
if nothing is pruned, and last a peer. The group ends only if the files are known to be missing or
invalid. A store that cannot be read is retried without limit.

`SnapshotManager` decides when to restore, and runs `Restorer.restore` as its one job. It suspends the
applier before, and resumes it when it is told which snapshot was loaded. So a file may turn out to be
invalid halfway through: nothing serves that state, and the next attempt replaces it. Only a machine with its
own durable state has the file verified beforehand, because half a restore would outlive the process.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol

from mosaik._system.shortage import is_shortage
from mosaik._util.commands import for_group
from mosaik._util.logging import get_logger
from mosaik.consensus import View
from mosaik.errors import (
    ApplyError,
    ConfigError,
    InvalidSnapshot,
    SnapshotUnavailable,
    StorageError,
    StorageMismatch,
)
from mosaik.primitives.hard_state import SnapshotRef
from mosaik.replica.apply.host import MachineHost
from mosaik.replica.port import CorePort
from mosaik.replica.snapshots import contents
from mosaik.replica.snapshots.inventory import Inventory, index_of
from mosaik.replica.snapshots.resume import may_be_durable
from mosaik.replica.snapshots.store_choice import why_no_snapshots

log = get_logger("mosaik.groups")

#: The number of peers' snapshots that one restore tries. They may all be in a newer layout.
_MAX_FETCHES: Final = 3
#: Seconds between a restore's attempts to read the store. The last one repeats.
_READ_PAUSES: Final = (0.1, 0.5, 1.0, 1.0, 2.0, 2.0, 5.0, 5.0)


class _Owner(Protocol):
    """What a restore reports to `SnapshotManager`, which runs it as a job.

    These are callbacks and not a result, because they also occur before the restore ends or fails.
    """

    def report_invalid(self, snapshot: SnapshotRef, error: StorageError) -> None: ...
    def on_scanned(self, *, is_complete: bool) -> None: ...
    def on_restored(
        self, snapshot: SnapshotRef, restored: contents.Restored, started_at: float
    ) -> None: ...


class Restorer:
    """Loads the best available snapshot into a suspended state machine.

    Attributes:
        fetch_from_peer: Called when the log is pruned and no local snapshot is valid, with the
            snapshot that the log records. It passes a snapshot that is at least as new to
            `SnapshotManager.receive`, and returns False if it finds none. It is cancelled when the
            log records another snapshot.
    """

    def __init__(self, port: CorePort, host: MachineHost, owner: _Owner) -> None:
        self._port = port
        self._name = port.name
        self._machine = host.machine
        self._code = host.applier.code
        self._store = host.applier.sessions.store
        self._owner = owner
        self._loop = asyncio.get_running_loop()
        self.fetch_from_peer: Callable[[SnapshotRef], Awaitable[bool]] | None = None

    async def restore(self, inventory: Inventory | None) -> bool:
        """Restore the machine from a snapshot that covers all pruned entries. An error ends the group.

        Return False if no snapshot can be used but the log was never pruned, so that it can be applied from
        its start. ``inventory`` is None if there is no snapshot store.
        """
        if inventory is None or not self._machine.supports_snapshots:
            self._require_whole_log()
            return False
        fetches = retries = 0
        while True:
            inventory.log_changed.clear()
            read_errors: list[Exception] = []
            problem = await self._restore_locally(inventory, read_errors)
            if problem is None:
                return True
            view = self._view()
            if not view.pruned_index:
                return False
            if inventory.log_changed.is_set():
                continue
            if read_errors:
                retries += 1
                await self._wait_for_store(inventory, read_errors[0], retries)
                continue
            fetches += 1
            if fetches > _MAX_FETCHES or not await self._fetch(inventory, view.snapshot):
                raise type(problem)(
                    f"the log is pruned up to index {view.pruned_index}, and no snapshot can replace "
                    f"those entries: {problem}. If [snapshots] url has changed, copy the files there or "
                    "change it back. Otherwise put the snapshot back, restore a backup, or run "
                    + for_group(
                        "`mosaik log reset` to rejoin as a new member", self._port.config.group_id
                    )
                ) from problem

    def _require_whole_log(self) -> None:
        if pruned_index := self._view().pruned_index:
            raise ConfigError(
                f"the log is pruned up to index {pruned_index} and needs a snapshot, but "
                f"{why_no_snapshots(self._machine)}"
            )

    async def _wait_for_store(self, inventory: Inventory, error: Exception, retries: int) -> None:
        """Pause before reading the failing snapshot store again. If it keeps failing, ask the peers."""
        pause = _READ_PAUSES[min(retries, len(_READ_PAUSES)) - 1]
        log.error("%s: the snapshot store failed: %s; retrying in %g s", self._name, error, pause)
        self._port.activity.counters.snapshot_failures += 1
        self._port.resign()
        await asyncio.sleep(pause)
        if retries > len(_READ_PAUSES):
            await self._fetch(inventory, self._view().snapshot)

    async def _restore_locally(
        self, inventory: Inventory, read_errors: list[Exception]
    ) -> InvalidSnapshot | SnapshotUnavailable | None:
        """Restore the newest usable local snapshot, and return None.

        If none is usable, return the error of the snapshot from which the log should restart.

        A store reports a missing file and an outage alike. Only its listing tells them apart, so
        the errors of the listing and of the listed files are added to ``read_errors``. Those errors
        may be temporary.
        """
        view = self._view()
        if view.snapshot is None:
            return SnapshotUnavailable("the log records no snapshot")
        problem = await self._try_restore(inventory, view.snapshot)
        if problem is None:
            inventory.confirm(view.snapshot)
            return None
        try:
            read_errors += await inventory.scan(view.cluster_id)
        except Exception as error:  # noqa: BLE001 - a third-party store may raise anything
            read_errors.append(error)
        self._owner.on_scanned(is_complete=not read_errors)
        for snapshot in inventory.valid[::-1]:
            if (failure := await self._try_restore(inventory, snapshot)) is None:
                return None
            if isinstance(failure, SnapshotUnavailable):
                read_errors.append(failure)
        return problem

    async def _try_restore(
        self, inventory: Inventory, snapshot: SnapshotRef
    ) -> InvalidSnapshot | SnapshotUnavailable | None:
        started_at = self._loop.time()
        where = f"in the snapshot at index {index_of(snapshot)}"
        self._code.require(snapshot.metadata.machine, where)
        try:
            if may_be_durable(self._machine):
                await inventory.archive.verify(snapshot)
            restored = await contents.restore(
                self._machine, inventory.archive, snapshot, self._port.isolation, store=self._store
            )
        except (InvalidSnapshot, SnapshotUnavailable) as error:
            self._owner.report_invalid(snapshot, error)
            return error
        except Exception as error:  # From a third-party store, or from the machine's own files.
            if isinstance(error, ApplyError | StorageMismatch) and not is_shortage(error):
                raise
            failure = SnapshotUnavailable(f"cannot read snapshot {snapshot.name}: {error!r}")
            self._owner.report_invalid(snapshot, failure)
            return failure
        self._owner.on_restored(snapshot, restored, started_at)
        return None

    async def _fetch(self, inventory: Inventory, recorded: SnapshotRef | None) -> bool:
        """Wait until a peer's snapshot has replaced the unusable local one. Return False if none does."""
        if recorded is None or self.fetch_from_peer is None:
            return False
        fetching = asyncio.ensure_future(self.fetch_from_peer(recorded))
        tasks: list[asyncio.Future[Any]] = [
            fetching,
            self._loop.create_task(inventory.log_changed.wait()),
        ]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            if fetching.done():
                if not fetching.result():
                    return False
                await inventory.wait_for_log(lambda: not inventory.is_recorded_invalid)
            return True
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    def _view(self) -> View:
        view = self._port.view
        assert view is not None, "a restore is cancelled when the core is detached"
        return view
