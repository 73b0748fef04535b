"""The transfer of snapshots between members: when to download one, and from whom.

Theory of operation
-------------------
A node downloads a snapshot for one of two reasons, and one at a time:

* **The leader offers one**, because it has pruned entries that this node lacks. The download is finished
  even if the leader offers a newer snapshot meanwhile. Otherwise it might never end under steady writes.
  It is cancelled if the commit index advances, because some leader then has the entries after all.
* **Its own snapshots are lost** and its log is pruned. It asks all peers for a snapshot that is at least as
  new as the one that its log records. A peer that has none takes one. The node keeps voting and storing
  entries meanwhile, but hands over leadership, because it can neither apply nor send a snapshot.

A failed download is not retried here. The leader repeats its offer, and the search repeats its query.
Both are ignored for a time that doubles with each failure.

A node that is too slow for the group's writes needs snapshot after snapshot, and its status says so. It may
follow the log for a long time between two of them, while it falls further behind. So the downloads count as
one series, which lasts until the node has caught up with the leader's commit index.
"""

import asyncio
import itertools
import logging
import math
from functools import partial
from typing import Final

from mosaik._util.logging import get_logger
from mosaik._util.pacing import Backoff
from mosaik.consensus import View
from mosaik.encoding.digest import short
from mosaik.errors import ConfigError, MosaikError
from mosaik.primitives.hard_state import SnapshotRef
from mosaik.replica.bonds.bond import Bond
from mosaik.replica.bonds.wire import (
    SnapshotAvailable,
    SnapshotChunk,
    SnapshotCredit,
    SnapshotEnd,
    SnapshotMessage,
    SnapshotQuery,
    SnapshotRefused,
    SnapshotRequest,
)
from mosaik.replica.port import CorePort
from mosaik.replica.snapshots.download import Download
from mosaik.replica.snapshots.inventory import index_of
from mosaik.replica.snapshots.manager import SnapshotManager
from mosaik.replica.snapshots.upload import Uploader

log = get_logger("mosaik.groups")

#: Seconds for which a node without a valid snapshot waits for a peer to start sending one.
SEARCH_TIMEOUT: Final = 60.0
#: The most seconds between a failed download and the next.
_MAX_BACKOFF: Final = 15.0
#: A download that begins within this many seconds after the node has caught up continues the series.
_SERIES_GAP: Final = 2 * _MAX_BACKOFF


class SnapshotTransfers:
    """Downloads a snapshot from a peer when this member needs one, and serves its own to the peers."""

    def __init__(self, port: CorePort, manager: SnapshotManager) -> None:
        self._port = port
        self._manager = manager
        self._loop = asyncio.get_running_loop()
        self._counters = port.activity.counters
        self.uploader: Final = Uploader(
            port.name, manager.policy.rate, manager.report_invalid, self._counters
        )
        self.download: Download | None = None
        self._task: asyncio.Task[None] | None = None
        self._tokens = itertools.count(1)
        #: The commit index at which the download was started.
        self._commit_index = 0
        self._paused_until = -math.inf
        self._backoff = Backoff(port.settings.heartbeat_interval, _MAX_BACKOFF)
        #: The downloads of the current series that have completed, and when the node then caught up.
        self._completed, self._caught_up_at = 0, -math.inf
        #: True from the start of a download until the node has caught up.
        self._is_recovering = False
        #: The lost snapshot for which a replacement is being searched.
        self._lost: SnapshotRef | None = None
        manager.restorer.fetch_from_peer = self._replace

    @property
    def outdated_downloads(self) -> int:
        """How many snapshots in a row this node has downloaded, only to need another; 0 once caught up."""
        if self.download is not None:
            return self._completed
        return max(0, self._completed - 1) if self._is_recovering else 0

    def on_offer(self, peer: bytes, snapshot: SnapshotRef) -> None:
        """Start to download a snapshot that a peer has offered, if this node needs it.

        The offer is ignored during another download, and for a short time after one.
        """
        view = self._port.view
        if self.download is not None:
            self.download.offered_by = peer
        if view is None or self._task is not None or self._loop.time() < self._paused_until:
            return
        if self._is_needed(snapshot, view, view.commit_index):
            self._commit_index = view.commit_index
            if not self._is_recovering and self._loop.time() > self._caught_up_at + _SERIES_GAP:
                self._completed = 0
            elif self._completed > 1:
                message = f"{self._completed} snapshots in a row were outdated once downloaded"
                self._port.activity.record("cannot_catch_up", message, logging.WARNING)
            self._is_recovering = True
            interval = self._port.settings.heartbeat_interval
            self.download = Download(
                self._port.name, snapshot, peer, self._port.bonds, self._tokens, interval
            )
            self._task = self._loop.create_task(self._run(self.download), name="mosaik download")
            self._task.add_done_callback(self._on_done)

    def after_step(self, view: View) -> None:
        download = self.download
        if download is not None and not self._is_needed(
            download.snapshot, view, self._commit_index
        ):
            self._cancel_download()
        if self._is_recovering and self._task is None:
            core = self._port.core
            if core is not None and not core.is_behind_leader:
                self._is_recovering, self._caught_up_at = False, self._loop.time()

    def _is_needed(self, snapshot: SnapshotRef, view: View, commit_index_at_start: int) -> bool:
        if snapshot.metadata.cluster_id != view.cluster_id:
            return False
        if self._lost is not None:
            return index_of(snapshot) >= index_of(self._lost)
        return view.commit_index == commit_index_at_start < index_of(snapshot)

    def on_message(self, bond: Bond, message: SnapshotMessage) -> None:
        """Handle a peer's message about a snapshot. Raise `ProtocolViolation` for an invalid byte range."""
        match message:
            case SnapshotRequest() if self._port.fenced.value:
                bond.send(SnapshotRefused(message.token, retry=False))
            case SnapshotQuery() if self._port.fenced.value:
                pass
            case SnapshotRequest():
                self.uploader.on_request(bond, message, self._manager.inventory)
            case SnapshotCredit() | SnapshotEnd():
                self.uploader.on_message(bond, message)
            case SnapshotChunk() | SnapshotRefused():
                if isinstance(message, SnapshotChunk):
                    self._counters.snapshot_bytes_received += len(message.data)
                if self.download is not None:
                    self.download.on_message(bond, message)
            case SnapshotQuery():
                self._on_query(bond, message)
            case SnapshotAvailable():
                if self._lost is not None and self._task is None:
                    self.on_offer(bond.remote, message.snapshot)

    def on_unbonded(self, bond: Bond) -> None:
        if self.download is not None:
            self.download.on_unbonded(bond)

    def cancel(self) -> None:
        """End all transfers. Call `wait_idle` before the log is opened again."""
        self._cancel_download()
        self.uploader.cancel()

    async def wait_idle(self) -> None:
        """Wait until the cancelled transfers have closed their files."""
        if self._task is not None:
            await asyncio.wait([self._task])
        await self.uploader.wait_idle()

    async def _run(self, download: Download) -> None:
        started_at = self._loop.time()
        try:
            await download.run(partial(self._manager.receive, download.snapshot))
        except ConfigError as error:
            self._port.on_fatal(ConfigError(f"this node needs a snapshot to catch up, but {error}"))
        except Exception as error:
            self._counters.snapshot_failures += 1
            pause = self._backoff.next()
            self._paused_until = self._loop.time() + pause
            log.warning(
                "%s: the download of the snapshot at index %d from %s failed: %s; retrying in %g s",
                self._port.name,
                index_of(download.snapshot),
                short(download.peer),
                error,
                pause,
                exc_info=not isinstance(error, MosaikError),
            )
        else:
            self._completed += 1
            self._manager.record(
                "snapshot_downloaded", "downloaded the", download.snapshot, started_at
            )
            # The leader offers its newest snapshot until it learns that entries now suffice.
            self._paused_until = self._loop.time() + self._port.settings.election_timeout
            self._backoff = Backoff(self._port.settings.heartbeat_interval, _MAX_BACKOFF)

    def _on_done(self, _: asyncio.Task[None]) -> None:
        self._task = self.download = None

    def _cancel_download(self) -> None:
        download, self.download = self.download, None
        if download is not None and self._task is not None:
            self._task.cancel()

    async def _replace(self, lost: SnapshotRef) -> bool:
        """Download a replacement for this node's lost snapshot, and return True on success.

        Give up at once if there is no other member, and otherwise after `SEARCH_TIMEOUT` in which no download
        has come further than the earlier ones. See `Restorer.fetch_from_peer`.
        """
        view, inventory = self._port.view, self._manager.require_inventory()
        if view is None or len(view.configuration.members) < 2:
            return False
        message = (
            "%s: no local snapshot is usable; requesting one from the other members for up to %g s"
        )
        log.warning(message, self._port.name, SEARCH_TIMEOUT)
        self._lost = lost
        deadline, furthest = self._loop.time() + SEARCH_TIMEOUT, 0
        resign_at = -math.inf
        try:
            while inventory.is_recorded_invalid and (now := self._loop.time()) < deadline:
                if now >= resign_at:
                    resign_at = now + 2 * self._port.settings.election_timeout
                    self._port.resign()
                if self.download is None:
                    for bond in self._port.bonds:
                        bond.send(SnapshotQuery(lost.metadata.cluster_id, index_of(lost)))
                elif self.download.offset > furthest:
                    deadline, furthest = now + SEARCH_TIMEOUT, self.download.offset
                # Poll, because a peer may connect, catch up or take a snapshot later.
                await asyncio.sleep(self._port.settings.heartbeat_interval)
        finally:
            self._lost = None
        return not inventory.is_recorded_invalid

    def _on_query(self, bond: Bond, query: SnapshotQuery) -> None:
        view, inventory = self._port.view, self._manager.inventory
        if view is None or inventory is None or query.cluster_id != view.cluster_id:
            return
        if inventory.valid and index_of(inventory.valid[-1]) >= query.index:
            bond.send(SnapshotAvailable(inventory.valid[-1]))
        elif query.index <= view.commit_index:
            self._manager.want(query.index)
