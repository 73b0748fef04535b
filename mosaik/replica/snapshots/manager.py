"""The snapshot manager: it takes snapshots, has the log pruned, and decides when to restore.

The consensus core has each new snapshot recorded in the log as the point to restart from (see `inventory`),
and has the log pruned.

Theory of operation
-------------------
`SnapshotManager.poll` runs in the driver's periodic checks, and whenever applied entries may have made a job
due. It starts at most one job at a time:

* **Restoring** comes first and cancels any other job. The applier and all queries are suspended until
  the machine is whole again. `Restorer` does the work.
* **Taking** captures the state between two commands, writes it while further commands are applied,
  and only then asks the core to record it and prune the log. Members take their snapshots at the same
  index where they can, so that `digests` can compare them. `drain` says when a capture pauses commands.
* **Hashing** captures the state only for `digests`, and writes nothing.
* **Cleaning** deletes the files that the `Inventory` no longer needs.
* **A checkpoint** of a state in memory comes last; see `page_files`.

When the log's store is full, `SnapshotManager.free_space` has the log pruned up to the recorded snapshot.
If it is still full, a snapshot becomes due, and the next refusal prunes up to that one. Keeping room for
that snapshot is the work of a service; see `mosaik.services.disk_room`.

Jobs belong to one open log. When the log is closed, they are cancelled and awaited. A restore that
was cancelled leaves the applier suspended, so the next open log starts with another restore.
"""

import asyncio
from collections.abc import AsyncIterable, Callable, Coroutine
from contextlib import aclosing
from typing import Any, Final, Protocol

from mosaik._util.logging import get_logger
from mosaik._util.pacing import Backoff
from mosaik.consensus import Compact, SnapshotReceived, View
from mosaik.errors import (
    ConfigError,
    MosaikError,
    SnapshotUnavailable,
    StorageError,
    StorageFull,
    StorageUnavailable,
)
from mosaik.primitives.hard_state import SnapshotRef
from mosaik.replica.apply.host import MachineHost
from mosaik.replica.log.open import OpenedLog
from mosaik.replica.port import CorePort
from mosaik.replica.sessions.session_table import SessionImage
from mosaik.replica.snapshots import contents
from mosaik.replica.snapshots.digests import StateDigests
from mosaik.replica.snapshots.drain import Drainer
from mosaik.replica.snapshots.inventory import RECORD_TIMEOUT, Inventory, index_of
from mosaik.replica.snapshots.policy import SnapshotPolicy
from mosaik.replica.snapshots.restore import Restorer
from mosaik.replica.snapshots.resume import ResumePoint
from mosaik.replica.snapshots.store_choice import NO_STORE, why_no_snapshots
from mosaik.replica.state import FENCED
from mosaik.storage.snapshots.archive import SnapshotArchive

log = get_logger("mosaik.groups")

#: Seconds before a failed job is retried. The delay doubles up to the maximum.
_MIN_BACKOFF: Final = 1.0
_MAX_BACKOFF: Final = 60.0
#: The bytes of an entry to which `MachineKind.log_weight` applies. The rest is mostly copied, which is cheap.
_WEIGHTED_BYTES: Final = 512


class _PageFiles(Protocol):
    """The methods of `PageFiles`, the owner of the on-disk rows and keys, that the snapshot manager calls.

    It is a protocol because calls go both ways: a checkpoint must not overlap with a snapshot or a restore,
    and `PageFiles` resumes the machine through the manager.
    """

    @property
    def needs_job(self) -> bool: ...
    @property
    def has_rows(self) -> bool: ...

    def renew(self) -> None: ...
    def on_applied(self) -> None: ...
    def want_checkpoint(self) -> None: ...
    async def take_checkpoint(self) -> None: ...


class SnapshotManager:
    """Takes, restores and deletes the snapshots of one group on this node, in one background job at a time.

    Attributes:
        digests: The comparison of the machine's state with the other members'.
        inventory: The local snapshots. None while the log is closed, or if there is no snapshot store.
    """

    def __init__(self, port: CorePort, host: MachineHost, policy: SnapshotPolicy) -> None:
        self._port = port
        self._name = port.name
        self._host = host
        self._machine = host.machine
        self._applier = host.applier
        self.policy: Final = policy
        self.digests: Final = StateDigests(port, host.machine, policy)
        self.drainer: Final = Drainer(host.applier)
        self._loop = asyncio.get_running_loop()
        self.inventory: Inventory | None = None
        self.restorer: Final = Restorer(port, host, self)
        self.clusters: Final[set[bytes]] = set()
        """The clusters that the log is known to have belonged to. Only their files are deleted."""
        self._job: asyncio.Task[None] | None = None
        self._is_cancelled = False
        self.is_restoring = False
        """True while a job may be calling the machine's ``restore()``."""
        self._needs_scan = False
        #: The callers of `take` that wait for the next snapshot, and for the one being taken.
        self._requests: list[asyncio.Future[SnapshotRef]] = []
        self._serving: list[asyncio.Future[SnapshotRef]] = []
        #: The applied index and bytes at the last snapshot, and its size before compression.
        self._last_index = self._last_bytes = self._last_size = 0
        #: The index that a peer needs a snapshot of.
        self._wanted_index = 0
        #: The index that a full store needs a snapshot of, and the last one up to which it was pruned.
        self._full_index = self._freed_index = 0
        #: The index up to which to prune once no member holds pruning back, or 0.
        self._prune_target = 0
        self._backoff = Backoff(_MIN_BACKOFF, _MAX_BACKOFF)
        self._retry_timer: asyncio.TimerHandle | None = None
        #: False once it is known that this node cannot take snapshots.
        self._can_take = True
        self.last_error = ""
        """Why the last snapshot failed, in words that quote no data. Empty if it succeeded."""
        self.page_files: _PageFiles | None = None
        """Set while the group may keep pages in a file."""
        self.purge_index = 0
        """The index of the purge, during this member's turn in it; otherwise 0.

        New snapshots are then verified.
        """
        self.restored_index = 0
        """The index of the snapshot from which the machine's state was built, or 0."""
        host.snapshots = self

    def attach(self, archive: SnapshotArchive | None, opened: OpenedLog) -> None:
        """Start managing the snapshots of a newly opened log.

        ``archive`` is None if the node has no snapshot store. See also `Inventory`.
        """
        if archive is not None:
            hold = next(filter(None, (each.log_hold() for each in self._port.services)), None)
            self.inventory = Inventory(
                archive, self.policy, opened.checksum_at, self._port.wake, self.clusters, hold
            )
        self._needs_scan = True
        self.digests.start_checks()
        self._prune_target = self._full_index = self._freed_index = 0

    def detach(self, error: Callable[[], MosaikError] | None = None) -> None:
        """Cancel the background job and fail the callers of `take`, because the log is being closed.

        Call `wait_idle` before the next `attach`.
        """
        self.inventory = None
        self._cancel_job()
        self._clear_retry()
        self.digests.stop_waiting()
        self.digests.stop_checks()
        requests, self._requests, self._serving = [*self._serving, *self._requests], [], []
        for request in requests:
            if not request.done():
                failure = StorageUnavailable("the store failed during the snapshot; try again")
                request.set_exception(error() if error is not None else failure)

    async def wait_idle(self) -> None:
        """Wait until the background job, such as a restore, has ended and no thread uses the machine."""
        while self._job is not None:
            await asyncio.wait([self._job])

    async def wait_for_scan(self) -> None:
        """Wait until the snapshot store has been listed, so that `inventory` has the older snapshots too."""
        while self._needs_scan and self.inventory is not None:
            self.poll()
            if self._job is None:
                raise SnapshotUnavailable(
                    "the older snapshots could not be listed; check the snapshot store, and try again"
                )
            await asyncio.wait([self._job])

    @property
    def bytes_since_snapshot(self) -> int:
        return self._applier.applied_bytes - self._last_bytes

    @property
    def last_size(self) -> int:
        """The approximate bytes of the last snapshot, or 0."""
        return self._last_size

    def on_machine_reset(self) -> None:
        """Cancel the background job and reset the counters, because the machine's state is discarded."""
        if self.page_files is not None:
            self.page_files.renew()
        self._cancel_job()
        self.digests.stop_waiting()
        self.digests.point = None
        self.restored_index = 0
        self.digests.on_state_replaced()
        self._last_index = self._last_size = self._prune_target = 0
        self._full_index = self._freed_index = 0
        self._last_bytes = self._applier.applied_bytes

    def on_fenced(self) -> None:
        """Cancel any restore, because this member's state has diverged and it must stay out of service.

        A finished restore would resume the machine. No further background job starts.
        """
        if self.is_restoring:
            self._cancel_job()

    def resume_machine(self, point: ResumePoint, recorded: SnapshotRef | None) -> None:
        """Continue after the last command in the machine's own durable state, without a restore."""
        self._applier.code.require(point.metadata.machine, "in the log")
        self._applier.resume(point.last, point.metadata, point.sessions)
        self._applier.applied_bytes += point.size
        if recorded is not None:
            self._last_index, self._last_size = index_of(recorded), recorded.size
        self._port.publisher.on_committed(point.last.index)
        self._host.on_restored()

    async def take(self) -> SnapshotRef:
        """Return a snapshot that includes every applied entry. Take one unless the latest already does.

        The log has recorded the result as the snapshot to restart from.
        """
        if not self._machine.supports_snapshots:
            raise ConfigError(why_no_snapshots(self._machine))
        self.require_inventory()
        await self._await_confirmation()
        request: asyncio.Future[SnapshotRef] = self._loop.create_future()
        self._requests.append(request)
        self._port.wake()
        return await request

    async def _await_confirmation(self) -> None:
        """Wait for a leader if the log could record no snapshot without one, as after a restart.

        Then the state is ahead of the core's commit index, or no entry is known to be committed.
        """
        port, state, view = self._port, self._port.state, self._port.view
        if view is None or view.last_index == 0:
            return
        if view.bootstrapped and state.commit_index <= view.commit_index:
            return
        try:
            await asyncio.wait_for(state.online.until(bool), port.settings.query_timeout)
        except TimeoutError:
            raise SnapshotUnavailable(
                "this member can take a snapshot only after a leader has confirmed which of its entries "
                "are committed. Start a majority of the voters, or back up the stopped node's store"
            ) from None
        self.require_inventory()

    def want(self, index: int) -> None:
        """Take a snapshot soon that includes ``index``, for a peer, unless the last one already does."""
        self._wanted_index = index
        self._port.wake()

    def free_space(self) -> bool:
        """Shorten the log, because its store is full. Return False if that is not possible now.

        The log is pruned up to the latest snapshot, or a new snapshot becomes due. This ignores the policy's
        ``keep``, the backup and the members that are catching up.
        """
        view, inventory = self._port.view, self.inventory
        if view is None or inventory is None or self._applier.is_suspended:
            return False
        if not (self.policy.enabled and self._machine.supports_snapshots):
            return False
        recorded, index = inventory.recorded, index_of(inventory.recorded)
        is_prunable = index > max(view.pruned_index, self._freed_index)
        if recorded is not None and recorded in inventory.valid and is_prunable:
            log.warning("%s: the store is full; pruning the log up to index %d", self._name, index)
            self._freed_index = index
            inventory.archive.recheck(recorded)  # It becomes the only copy on this node's disk.
            self._compact(recorded, index)
            return True
        if view.applicable_index <= index or not self._can_record(view):
            return False
        self._full_index = view.applicable_index
        self._port.wake()
        return self._retry_timer is None

    async def prune_to_recorded(self, *, force: bool) -> bool:
        """Prune the log up to the latest snapshot, and return True once it has become shorter.

        This ignores the policy's ``keep``. With ``force``, it also prunes entries that the backup or a member
        that is catching up still needs.
        """
        inventory = self.inventory
        may_prune = self._may_prune and self._machine.supports_snapshots
        if inventory is None or self._applier.is_suspended or not may_prune:
            return False
        recorded = inventory.recorded
        if recorded is None or inventory.is_recorded_invalid:
            return False
        index = index_of(recorded) if force else self._prunable(inventory, index_of(recorded))
        if not inventory.pruned_index < index <= self._applier.applied:
            return False
        inventory.archive.recheck(recorded)
        self._compact(recorded, index)
        await inventory.wait_for_log(
            lambda: inventory.pruned_index >= index or inventory.recorded != recorded
        )
        return inventory.pruned_index >= index

    async def delete_unused(self) -> None:
        """Delete the snapshots that nothing needs. Call it only from the manager's background job."""
        inventory = self.inventory
        if inventory is not None and inventory.can_delete and not self._port.fenced.value:
            await self._clean(inventory)

    def require_inventory(self) -> Inventory:
        """Return the `Inventory` of this node's snapshot files.

        Raise `StorageUnavailable` while the log is not open, and `ConfigError` if the node has no snapshot
        store.
        """
        if self.inventory is not None:
            return self.inventory
        if self._port.view is None:
            raise StorageUnavailable("the store is being opened; try again shortly")
        raise ConfigError(NO_STORE)

    async def receive(self, snapshot: SnapshotRef, blocks: AsyncIterable[bytes]) -> SnapshotRef:
        """Verify and store a peer's snapshot, pass it to the consensus core, and return the local copy.

        The call must have ended before the log is opened again. It raises the errors of `require_inventory`
        and `SnapshotArchive.write_raw`.
        """
        inventory = self.require_inventory()
        async with inventory.writing():
            try:
                local = await inventory.archive.write_raw(snapshot, blocks)
            except StorageFull:
                # While another job runs, the next attempt does this.
                if self._job is None and inventory is self.inventory:
                    self._start(self._tell_services(is_full=True), "cleanup")
                raise
            inventory.add_pending(local)
        if inventory is self.inventory:
            self._submit(SnapshotReceived(local))
        return local

    def report_invalid(self, snapshot: SnapshotRef, error: StorageError) -> None:
        """Stop using a local snapshot that is corrupt or missing.

        If the log would restart from it, a new one is taken.
        """
        log.error(
            "%s: the snapshot at index %d is unusable: %s", self._name, index_of(snapshot), error
        )
        if self.inventory is not None:
            self.inventory.discard(snapshot)
            self._port.wake()

    async def find_lost(self) -> list[str]:
        """Call `report_invalid` for the snapshots that have vanished or changed, and return their names."""
        inventory = self.inventory
        lost: list[str] = []
        if inventory is None or self.is_restoring:
            return lost
        for snapshot in inventory.valid[::-1]:
            is_recorded = snapshot == inventory.recorded
            fault = await inventory.archive.find_fault(snapshot, is_replaceable=is_recorded)
            if fault is not None and snapshot in inventory.valid:  # Or a cleanup has deleted it.
                self.report_invalid(snapshot, fault)
                lost.append(snapshot.name)
        return lost

    @property
    def is_missing(self) -> bool:
        """True if the snapshot that a pruned log needs is lost, but the machine can still write a new one."""
        inventory = self.inventory
        if inventory is None or self._applier.is_suspended:
            return False
        return inventory.is_recorded_invalid and inventory.pruned_index > 0

    def retry_now(self) -> None:
        """Retry a failed snapshot or cleanup now, without waiting for the backoff to end."""
        self._clear_retry()
        self._port.wake()

    @property
    def is_replacing(self) -> bool:
        """True while a missing snapshot can be expected to be taken again soon."""
        return self.is_missing and self._retry_timer is None

    def on_applied(self) -> None:
        """Start a snapshot or another background job, if the entries just applied have made one due."""
        if self.page_files is not None:
            self.page_files.on_applied()
        applier, policy = self._applier, self.policy
        if (
            applier.applied - self._last_index >= policy.entries
            or self._weighted_bytes() >= policy.size
            or self._last_index < max(self._wanted_index, self._full_index)
            or self.digests.point is not None
            or self._requests
        ):
            self.poll()

    def poll(self) -> None:
        view, inventory = self._port.view, self.inventory
        if view is None:
            return
        if inventory is not None and (
            view.snapshot is not inventory.recorded or view.pruned_index != inventory.pruned_index
        ):
            inventory.update(view.snapshot, view.pruned_index)
        if self._port.fenced.value:
            self._refuse_requests()
        elif self._needs_restore(view):
            if not self.is_restoring:
                self._begin_restore()
        elif self._job is None:
            self._start_other_job(inventory, view)
            self._start_hashing()
            self._start_checkpoint()
        point = self.digests.point
        if point is not None and point <= self._applier.applied:
            # A job that was just started captures the state before this runs.
            self._loop.call_soon(self.digests.pass_point, point)

    def _refuse_requests(self) -> None:
        requests, self._requests = self._requests, []
        for request in requests:
            if not request.done():
                request.set_exception(SnapshotUnavailable(FENCED))

    def _start_hashing(self) -> None:
        is_due = self.digests.is_check and self.digests.point == self._applier.applied
        if is_due and self._job is None and not self._applier.is_suspended:
            self._start(self._hash(), "digest")

    def _start_checkpoint(self) -> None:
        files = self.page_files
        # At a point for digests, the members need this job for their own capture.
        is_free = self._job is None and self.digests.point is None
        if is_free and files is not None and files.needs_job and not self._applier.is_suspended:
            self._start(files.take_checkpoint(), "checkpoint")

    async def _hash(self) -> None:
        last, started_at = self._applier.last_id, self._loop.time()
        try:
            capture = contents.Capture(
                self._machine,
                SessionImage.empty(),
                self.digests.hasher,
                self._port.isolation,
            )
            async with capture.isolated(self.drainer):
                async for _ in capture.chunks():
                    pass
        except Exception as error:  # noqa: BLE001 - as in `_take`
            log.warning("%s: the state cannot be compared: %s", self._name, error)
        else:
            if capture.digest is not None:
                self.digests.publish(last, capture.digest)
        self.digests.pause_checks(self._loop.time() - started_at)

    def _needs_restore(self, view: View) -> bool:
        applier = self._applier
        if max(index_of(view.snapshot), applier.applied) > view.applicable_index:
            return False  # The log is being erased, or lacks entries that the snapshot includes.
        if applier.is_suspended or applier.applied < view.pruned_index:
            return True
        inventory = self.inventory
        return (
            not applier.applied
            and inventory is not None
            and bool(inventory.valid)
            and self._machine.supports_snapshots
        )

    def _begin_restore(self) -> None:
        self._host.suspend()
        self.digests.on_state_replaced()
        if self._job is None:
            self.is_restoring = True
            self._start(self._restore(), "restore")
        else:
            self._cancel_job()

    def _start_other_job(self, inventory: Inventory | None, view: View) -> None:
        is_due = self._is_due()
        if is_due and (inventory is None or not self._machine.supports_snapshots):
            reason = why_no_snapshots(self._machine)
            log.warning("%s: the log grows without limit, because %s", self._name, reason)
            self._can_take = is_due = False
        if inventory is None or self._applier.is_suspended:
            return
        self._prune_released(inventory)
        is_paused = self._retry_timer is not None
        is_due = is_due or (inventory.is_recorded_invalid and self._machine.supports_snapshots)
        if (self._requests or (is_due and not is_paused)) and self._can_record(view):
            self.digests.stop_waiting()
            self._start(self._take(inventory), "snapshot")
        elif not is_paused and (self._needs_scan or inventory.can_delete):
            self._start(self._clean(inventory), "cleanup")

    def _can_record(self, view: View) -> bool:
        """Return True if the log would accept a snapshot of the current state as its restart point."""
        applier, metadata = self._applier, self._applier.metadata(view.cluster_id)
        # After the store was reopened, the core must relearn that the applied entries are committed.
        is_committed = index_of(view.snapshot) <= applier.applied <= view.applicable_index
        return is_committed and bool(metadata.bootstrapped) and not metadata.abandon

    @property
    def _log_weight(self) -> int:
        # With rows in a file, a restart begins at a checkpoint.
        has_file = self.page_files is not None and self.page_files.has_rows
        return 1 if has_file else self._host.kind.log_weight

    @property
    def plain_interval(self) -> float:
        """The least bytes of log between two snapshots, if the cost of replaying entries were ignored.

        It is 0 if this machine's entries count only with their size anyway; see `_weighted_bytes`.
        """
        return self.policy.log_ratio * self._last_size if self._log_weight > 1 else 0

    def _weighted_bytes(self) -> int:
        """Return the bytes applied since the last snapshot, weighted by the cost of replaying them."""
        applier, weight = self._applier, self._log_weight
        size = applier.applied_bytes - self._last_bytes
        if weight == 1:
            return size
        entries = applier.applied - self._last_index
        return size + (weight - 1) * min(size, _WEIGHTED_BYTES * entries)

    def _entries_to_retain(self, inventory: Inventory) -> int:
        """Return how many entries must stay in the log for slow followers.

        Weighting entries by their replay cost makes snapshots more frequent, which must not shorten
        the log. So this returns the most entries that the log would have without the weighting, or
        0 if that has no effect.
        """
        policy, applier = self.policy, self._applier
        is_forced = bool(self._serving) or self._last_index < self._full_index
        if is_forced or not self.bytes_since_snapshot:
            return 0

        def interval(entries: int, size: int) -> float:
            """Return the entries between two snapshots, if ``entries`` of them count as ``size`` bytes."""
            least = min(policy.entries, entries * policy.size / size)
            return max(least, entries * policy.log_ratio * self._last_size / size)

        new = applier.applied - self._last_index
        plain = interval(new, self.bytes_since_snapshot)
        if interval(new, self._weighted_bytes()) >= plain:
            return 0
        # Go back from snapshot to snapshot, because the size of the entries may have changed.
        end, end_bytes, missing = applier.applied, applier.applied_bytes, float(policy.keep)
        for start, start_bytes in [
            (self._last_index, self._last_bytes),
            *reversed(inventory.marks),
        ]:
            if start < end and start_bytes < end_bytes:
                plain = interval(end - start, end_bytes - start_bytes)
                if end - start >= missing * plain:
                    break
                missing -= (end - start) / plain
                end, end_bytes = start, start_bytes
        return applier.applied - end + int(missing * plain)

    def _is_due(self) -> bool:
        policy, size = self.policy, self._weighted_bytes()
        applied = self._applier.applied
        has_grown = applied - self._last_index >= policy.entries or size >= policy.size
        if self._can_take and self._last_index < self._wanted_index <= applied:
            return True  # Even if the policy is disabled: the peer has no other way to recover.
        is_wanted = self._last_index < self._full_index <= applied
        if not (policy.enabled and self._can_take):
            return False
        is_at_point = self._last_index < applied == self.digests.point and not self.digests.is_check
        if is_wanted or is_at_point:
            return True
        if has_grown and size >= policy.log_ratio * self._last_size:
            return not self.digests.wait_for_point(self._view()) or applied == self.digests.point
        self.digests.stop_waiting()
        return False

    def _start(self, job: Coroutine[Any, Any, None], name: str) -> None:
        self._is_cancelled = False
        self._job = self._loop.create_task(job, name=f"mosaik {name}")
        self._job.add_done_callback(self._on_job_done)

    def _cancel_job(self) -> None:
        if self._job is not None and not self._is_cancelled:
            self._is_cancelled = True  # A second cancellation would interrupt the job's cleanup.
            self._job.cancel()

    def _on_job_done(self, job: asyncio.Task[None]) -> None:
        self._job = None
        self.is_restoring = False
        self._requests, self._serving = [*self._serving, *self._requests], []
        error = None if job.cancelled() else job.exception()
        if isinstance(error, MosaikError):
            self._port.on_fatal(error)
        elif error is not None:
            self._port.on_bug(error)
        self._port.wake()

    def _pause_after(self, what: str, error: Exception) -> None:
        """Log that a snapshot or cleanup has failed, and start no automatic one for a while."""
        self._clear_retry()
        pause = self._backoff.next()
        # The traceback helps only if the application's code or a third-party store raised.
        cause = error.__cause__ if isinstance(error, MosaikError) else error
        trace = None if isinstance(cause, OSError) else cause
        log.error("%s: %s: %s; retrying in %g s", self._name, what, error, pause, exc_info=trace)
        self._retry_timer = self._loop.call_later(pause, self._on_retry)

    def _on_retry(self) -> None:
        self._retry_timer = None
        self._port.wake()

    def _clear_retry(self) -> None:
        if self._retry_timer is not None:
            self._retry_timer.cancel()
            self._retry_timer = None

    def _view(self) -> View:
        view = self._port.view
        assert view is not None, "jobs are cancelled when the core is detached"
        return view

    @property
    def _retain_index(self) -> int:
        """The lowest index that a connected member still needs from this replica, or 0."""
        return self._port.core.retain_index if self._port.core is not None else 0

    def _submit(self, item: Compact | SnapshotReceived) -> None:
        """Tell the consensus core about a stored snapshot, and retry any write that found the disk full.

        The snapshot lets the log be pruned, which may make room for that write.
        """
        self._port.push(item)
        if self._port.log_io is not None:
            self._port.log_io.retry()

    async def _take(self, inventory: Inventory) -> None:
        outcome: SnapshotRef | Exception
        try:
            await self._scan(inventory)
            await self._verify_current(inventory)
            self._serving, self._requests = self._requests, []
            outcome = await self._write_and_record(inventory)
        except Exception as error:  # noqa: BLE001 - a failed snapshot must not end the group
            self.last_error = type(error).__name__
            self._port.activity.counters.snapshot_failures += 1
            self._pause_after("the snapshot failed, so the log was not pruned", error)
            self._serving, self._requests = [*self._serving, *self._requests], []
            outcome = error
        else:
            self._backoff.reset()
            self.last_error = ""
        # Also after a failure: the next attempt precedes any cleanup, and may need the space.
        await self.delete_unused()
        if isinstance(outcome, SnapshotRef | StorageFull):
            await self._tell_services(is_full=isinstance(outcome, StorageFull))
        for request in self._serving:
            if request.done():
                continue
            if isinstance(outcome, Exception):
                request.set_exception(outcome)
            else:
                request.set_result(outcome)
        self._serving = []

    async def _tell_services(self, *, is_full: bool) -> None:
        for service in self._port.services:
            await service.after_snapshot(is_full=is_full)

    @property
    def _may_prune(self) -> bool:
        return (self.policy.enabled or bool(self._serving)) and not self._port.fenced.value

    async def _verify_current(self, inventory: Inventory) -> None:
        """Verify the latest snapshot if it includes every applied entry, since no new one is then taken."""
        recorded = inventory.recorded
        if recorded and recorded in inventory.valid and index_of(recorded) >= self._applier.applied:
            fault = await inventory.archive.find_fault(recorded, thorough=True)
            if fault is not None:
                self.report_invalid(recorded, fault)

    async def _write_and_record(self, inventory: Inventory) -> SnapshotRef:
        applier, recorded = self._applier, inventory.recorded
        if recorded and recorded in inventory.valid and index_of(recorded) >= applier.applied:
            self._last_index, self._last_bytes = applier.applied, applier.applied_bytes
            return recorded
        started_at = self._loop.time()
        async with inventory.writing():
            await applier.wait_until_whole()
            last, applied_bytes = applier.last_id, applier.applied_bytes
            retained = self._entries_to_retain(inventory)
            metadata = applier.metadata(self._view().cluster_id)
            capture = contents.Capture(
                self._machine, applier.sessions.export(), self.digests.hasher, self._port.isolation
            )
            if self.page_files is not None:  # The log may be pruned beyond the last checkpoint.
                self.page_files.want_checkpoint()
            async with capture.isolated(self.drainer), aclosing(capture.chunks()) as chunks:
                snapshot = await inventory.archive.write(last, metadata, chunks)
            if self.purge_index:
                inventory.has_garbage = True  # In case that it is corrupt.
                await inventory.archive.verify(snapshot)
            for service in self._port.services:
                await service.before_prune()
            inventory.add_pending(snapshot)
        if capture.digest is not None:
            self.digests.publish(last, capture.digest)
        inventory.mark(last.index, applied_bytes)
        target = min(inventory.prune_target(snapshot), max(0, last.index - retained))
        self._last_index, self._last_bytes = last.index, applied_bytes
        self._last_size = capture.size
        self._prune_target = target if self._may_prune else 0
        prune_to = self._prunable(inventory, self._prune_target)
        self._compact(snapshot, prune_to)
        if not await inventory.wait_for_log(
            lambda: not inventory.is_pending(snapshot) and inventory.pruned_index >= prune_to
        ):
            raise SnapshotUnavailable(
                f"the log did not record the snapshot within {RECORD_TIMEOUT:g} s; check its disk"
            )
        self._port.activity.counters.snapshots_taken += 1
        extent = f"; the log starts at index {inventory.pruned_index + 1}"
        self.record("snapshot_taken", "took a", snapshot, started_at, extent)
        return snapshot

    def record(
        self, kind: str, verb: str, snapshot: SnapshotRef, started_at: float, suffix: str = ""
    ) -> None:
        index, size, seconds = index_of(snapshot), snapshot.size, self._loop.time() - started_at
        message = f"{verb} snapshot at index {index} ({size} bytes) in {seconds:.2f} s{suffix}"
        self._port.activity.record(kind, message, index=index, size=size, seconds=round(seconds, 3))

    def _prunable(self, inventory: Inventory, target: int) -> int:
        applied_bytes = self._applier.applied_bytes
        return inventory.prunable(target, self._retain_index, applied_bytes, self._last_size)

    def _compact(self, snapshot: SnapshotRef, prune_to: int) -> None:
        if self.inventory is not None:
            self.inventory.pruning_to = max(self.inventory.pruning_to, prune_to)
        self._submit(Compact(snapshot, prune_to))
        if prune_to >= self._prune_target:
            self._prune_target = 0

    def _prune_released(self, inventory: Inventory) -> None:
        """Prune the entries that were kept for slow members, once those members have caught up."""
        target, recorded = self._prune_target, inventory.recorded
        if not target or recorded is None or self._prunable(inventory, target) < target:
            return
        if any(index_of(each) >= target for each in inventory.valid):
            self._compact(recorded, target)

    async def _scan(self, inventory: Inventory) -> None:
        if self._needs_scan:
            await inventory.scan(self._view().cluster_id)
            self._needs_scan = False

    async def _clean(self, inventory: Inventory) -> None:
        try:
            await self._scan(inventory)
            await inventory.delete_unused(self._retain_index)
        except Exception as error:  # noqa: BLE001 - as in `_take`
            inventory.has_garbage = True
            self._pause_after("unused snapshots could not be deleted", error)

    async def _restore(self) -> None:
        if self.page_files is not None:
            self.page_files.renew()
        if not await self.restorer.restore(self.inventory):
            self.is_restoring, self._is_cancelled = False, True  # This job is done.
            self._host.reset()

    def on_scanned(self, *, is_complete: bool) -> None:
        """Note that a restore has listed the snapshot store. An incomplete listing is repeated later."""
        self._needs_scan = not is_complete

    def on_restored(
        self, snapshot: SnapshotRef, restored: contents.Restored, started_at: float
    ) -> None:
        """Resume applying after a snapshot that the machine has just loaded."""
        self._applier.resume(snapshot.last_included, snapshot.metadata, restored.sessions)
        self._last_index, self._last_bytes = index_of(snapshot), self._applier.applied_bytes
        self._last_size = restored.size
        self.restored_index = index_of(snapshot)
        self._port.activity.counters.snapshots_restored += 1
        self.record("snapshot_restored", "restored the", snapshot, started_at)
        self.is_restoring = False
        self._host.on_restored()
        if self.page_files is not None:
            self.page_files.want_checkpoint()
