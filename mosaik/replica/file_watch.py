"""The regular check of the files that a group needs only at its next start.

These are the node's key and lock, the manifest entry, the record of retired keys and the snapshots. All can
be written again from memory. The store checks its own files (`mosaik.storage.framework.file_guard`).
"""

import asyncio
import logging
from collections.abc import Sequence, Sized
from pathlib import Path
from typing import Final

from mosaik.protocol.reports.activity import Activity
from mosaik.replica.log.open import OpenedLog
from mosaik.replica.node import HostNode
from mosaik.replica.rotation import RetiredKeys
from mosaik.replica.snapshots.manager import SnapshotManager

#: Seconds between two checks. With many groups, the second value bounds the node's total effort.
_INTERVAL: Final = 2.0
_INTERVAL_PER_GROUP: Final = 0.1
#: Seconds for which a loss is reported. Whatever caused it is likely to do so again.
_REPORT_SECONDS: Final = 600.0
#: Seconds that a closing group waits for its last check, and for lost files to be written.
_CHECK_TIMEOUT: Final = 2.0
_SAVE_TIMEOUT: Final = 60.0


class FileWatch:
    """Periodically checks one group's files while its log is open, and writes lost files again.

    ``groups`` are all groups of the node. The more there are, the longer is the pause between
    checks.

    Attributes:
        error: The class of the error with which the last check failed, or empty.
    """

    def __init__(
        self,
        node: HostNode,
        groups: Sized,
        activity: Activity,
        snapshots: SnapshotManager,
        retired_keys: RetiredKeys,
    ) -> None:
        self._node = node
        self._groups = groups
        self._activity = activity
        self._snapshots = snapshots
        self._retired_keys = retired_keys
        self._loop = asyncio.get_running_loop()
        self._opened: OpenedLog | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._checks: set[asyncio.Task[None]] = set()
        self._lost = ""
        self._lost_at = 0.0
        self.error = ""

    @property
    def recent_loss(self) -> str:
        """The name of a file that was lost recently, or empty."""
        return self._lost if self._loop.time() - self._lost_at < _REPORT_SECONDS else ""

    def attach(self, opened: OpenedLog) -> None:
        if not opened.volatile:
            self._opened = opened
            self._schedule()
            if self.recent_loss:
                self._start_check(opened)

    def detach(self) -> None:
        if self._opened is not None:
            self._report(self._opened.store.lost_files)
        self._opened = None
        if self._timer is not None:
            self._timer.cancel()
        for check in self._checks:
            check.cancel()

    async def finish(self, stop: asyncio.Event) -> None:
        """Check the files a last time before the group closes, and wait until lost files are written again.

        That is the last chance, because the files are written from the state in memory.
        """
        deadline = self._loop.time() + _SAVE_TIMEOUT
        checked = None
        while not stop.is_set() and self._loop.time() < deadline:
            if self._opened is not None and self._opened is not checked:
                checked = self._opened
                await asyncio.wait([self._start_check(checked)], timeout=_CHECK_TIMEOUT)
                if self._snapshots.is_missing:
                    self._snapshots.retry_now()
            elif self._snapshots.is_replacing or (self.recent_loss and self._opened is None):
                await asyncio.sleep(0.02)  # No single event covers the store and the snapshots.
            else:
                return

    def _schedule(self) -> None:
        pause = max(_INTERVAL, _INTERVAL_PER_GROUP * len(self._groups))
        self._timer = self._loop.call_later(pause, self._on_timer)

    def _on_timer(self) -> None:
        self._schedule()
        if self._opened is not None and not self.recent_loss:
            self._report(self._opened.store.lost_files)  # Its rescue may be waiting for space.
        if self._opened is not None and not self._checks:
            self._start_check(self._opened)

    def _start_check(self, opened: OpenedLog) -> asyncio.Task[None]:
        check = self._loop.create_task(self._check(opened), name="mosaik file check")
        self._checks.add(check)
        check.add_done_callback(self._checks.discard)
        return check

    async def _check(self, opened: OpenedLog) -> None:
        def restore() -> list[Path]:
            # The first raises if the data directory was moved, which the others would create again.
            lost = self._node.restore_files()
            return lost + opened.restore_manifest() + self._retired_keys.restore()

        try:
            self._report(await opened.call_in_turn(restore))
            self._report(await self._snapshots.find_lost())
        except Exception as error:  # noqa: BLE001 - a third-party store may raise anything
            if not self.error:
                message = "the node's files could not be checked or written again"
                self._activity.record("files_unchecked", message, logging.ERROR, detail=str(error))
            self.error = type(error).__name__
        else:
            self.error = ""

    def _report(self, lost: Sequence[Path | str]) -> None:
        if lost:
            self._lost = Path(lost[0]).name
            self._lost_at = self._loop.time()
            message, detail = "files were deleted or replaced", ", ".join(map(str, lost[:10]))
            self._activity.record("files_lost", message, logging.ERROR, detail=detail)
