"""Online backup of a running group.

A backup holds the log up to the commit index at its start. That prefix never changes, so it can be read in
slices on the store's thread, between the node's writes, and still be consistent.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator

from mosaik._version import __version__
from mosaik.admin.backup import BackupHeader, stream_backup, truncate_header
from mosaik.admin.copy import LogHeader, read_header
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
            "do not stop it: what it holds is in memory only"
            if volatile
            else "once the node is stopped, `mosaik log backup` keeps all that it has"
        )
        raise StorageUnavailable(
            f"this node could not learn within {running.leader_timeout:g} s what the group has committed, or lacks "
            f"some of it; {remedy}"
        ) from None


async def stream_group(running: RunningGroup) -> AsyncGenerator[bytes, None]:
    """The bytes of a backup of what is committed; where a majority forgot its history, of all that is here.

    Raises:
        StorageUnavailable: the store is not open, or was closed meanwhile; or this node cannot learn, or does
            not have, all that is committed.
        CorruptEntry: an entry is damaged, or the log's end is suspect.
    """
    if running.store is None:
        raise running.store_unavailable()
    lost = running.driver.view is not None and running.driver.view.lost
    if not lost:  # nobody can tell any more: then all that is here is kept
        await _wait_for_catch_up(running)
    opened, view = running.opened, running.driver.view
    if opened is None or view is None:
        raise running.store_unavailable()
    # Since the store was opened again the core may know of fewer commits than were applied before.
    committed = (
        view.last_index if lost else max(view.applicable_index, running.driver.applier.applied)
    )
    log, identity = opened.storage, opened.identity

    def read() -> LogHeader:
        whole = read_header(identity, log)
        if committed >= whole.last_id.index:
            return whole
        entry = log.get(committed)
        if entry is None:
            return truncate_header(whole, whole.last_pruned)
        return truncate_header(whole, LogId(entry.term, entry.index, entry.checksum))

    head = BackupHeader(
        made_ms=time.time_ns() // 1_000_000,
        version=__version__,
        url=opened.describe().url,
        peer=bytes(running.node.peer),
        hot=True,
    )
    log_head = await opened.call(read)
    async for piece in stream_backup(head, [(log_head, log)], opened.call):
        yield piece
