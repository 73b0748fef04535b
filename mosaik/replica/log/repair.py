"""Repair of a corrupt entry from the other members, before the replica starts on its log."""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable

from mosaik.errors import StorageError
from mosaik.replica.log.open import CorruptLog
from mosaik.replica.log.repair_fetch import MAX_WAIT, RepairFetcher

log = logging.getLogger("mosaik.groups")


async def discard_covered(
    name: str, index: int, open_store: Callable[[], Awaitable[CorruptLog]]
) -> bool:
    """Prune the log up to its snapshot. Return True if that may have removed the corrupt entry."""
    try:
        opened = await open_store()
        try:
            has_changed = await opened.discard_covered(index)
        finally:
            await opened.close()
    except StorageError:
        return False  # The next attempt to open the log reports the error.
    if has_changed:
        log.warning("%s: entry %d is corrupt; pruned the log up to its snapshot", name, index)
    return has_changed


async def repair(
    name: str,
    index: int,
    open_store: Callable[[], Awaitable[CorruptLog]],
    fetcher: RepairFetcher,
    stop: asyncio.Event,
) -> bool:
    """Fetch a corrupt entry and its corrupt neighbours, and write them back. Return True on success."""
    message = "%s: entry %d is corrupt; requesting it from the other members for up to %g s"
    log.warning(message, name, index, MAX_WAIT)
    try:
        opened = await open_store()
    except StorageError:
        return False  # The next attempt to open the log reports the error.
    fetcher.reader = opened.read_for_repair
    repairing = asyncio.create_task(_fetch_and_repair(fetcher, opened, index))
    tasks = [
        repairing,
        *map(asyncio.create_task, (stop.wait(), fetcher.wait_until_timeout())),
    ]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        if not repairing.done() or isinstance(repairing.exception(), StorageError):
            return False
        repairing.result()
        log.warning("%s: entry %d was repaired", name, index)
        return True
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        fetcher.reader = None
        await opened.close()


async def _fetch_and_repair(fetcher: RepairFetcher, opened: CorruptLog, index: int) -> None:
    first = await opened.first_corrupt(index)
    async with contextlib.aclosing(fetcher.fetch(first)) as responses:
        async for entries in responses:
            if await opened.repair(entries):
                return
