"""Online backup of a running group.

A backup holds the log up to the commit index at its start. That prefix never changes, so it can be
read in slices on the store's thread, between the node's writes, and still be consistent.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator

from mosaik._version import __version__
from mosaik.admin.backup import BackupHeader, stream_backup, truncate_header
from mosaik.admin.copy import LogHeader, read_header
from mosaik.admin.snapshots import SnapshotFiles
from mosaik.errors import StorageUnavailable
from mosaik.groups.runtime.lifecycle import RunningGroup
from mosaik.primitives.hard_state import LogId

__all__ = ["stream_group"]


async def _wait_for_catch_up(running: RunningGroup) -> None:
    try:
        await asyncio.wait_for(running.caught_up(), running.leader_timeout)
    except TimeoutError:
        volatile = running.opened is not None and running.opened.volatile
        remedy = (
            "do not stop the node, because its log exists only in memory"
            if volatile
            else "to save this node's log as it is, stop the node and run `mosaik log backup`"
        )
        raise StorageUnavailable(
            "cannot back up: this node did not catch up with the commit index within "
            f"{running.leader_timeout:g} s; {remedy}"
        ) from None


async def stream_group(running: RunningGroup) -> AsyncGenerator[bytes, None]:
    """Yield the bytes of a backup of the committed log, or of the whole log if the cluster is lost.

    Raises:
        StorageUnavailable: The store is not open or closes meanwhile, or this node cannot catch up.
        CorruptEntry: An entry is corrupt, or the log has a suspect tail.
    """
    if running.store is None:
        raise running.store_unavailable()
    lost = running.driver.view is not None and running.driver.view.lost
    if not lost:  # A lost cluster has no leader to confirm the commit index.
        await _wait_for_catch_up(running)
    opened, view = running.opened, running.driver.view
    if opened is None or view is None:
        raise running.store_unavailable()
    # After the store was reopened, the core's commit index may lag behind the applied index.
    committed = (
        view.last_index if lost else max(view.applicable_index, running.driver.applier.applied)
    )
    log, identity = opened.storage, opened.identity

    def read() -> LogHeader:
        header = read_header(identity, log)
        if committed >= header.last_id.index:
            return header
        entry = log.get(committed)
        if entry is None:
            return truncate_header(header, header.last_pruned)
        return truncate_header(header, LogId(entry.term, entry.index, entry.checksum))

    head = BackupHeader(
        made_ms=time.time_ns() // 1_000_000,
        version=__version__,
        url=opened.describe().url,
        peer=bytes(running.node.peer),
        hot=True,
    )
    log_head = await opened.call(read)
    async for piece in stream_backup(
        head, [(log_head, log)], opened.call, SnapshotFiles("memory").open
    ):
        yield piece
