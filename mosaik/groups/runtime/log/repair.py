"""Getting a damaged entry back from other members, before a replica starts on its log."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable

from mosaik.errors import StorageError
from mosaik.groups.runtime.log.open import CorruptLog
from mosaik.groups.runtime.log.repair_fetch import MAX_WAIT, RepairFetcher

__all__ = ["repair"]

log = logging.getLogger("mosaik.groups")


async def repair(
    name: str,
    index: int,
    open_store: Callable[[], Awaitable[CorruptLog]],
    fetcher: RepairFetcher,
    stop: asyncio.Event,
) -> bool:
    """Whether somebody gave a damaged entry back, and what else is missing beside it."""
    what = "%s: entry %d is damaged; asking the others for it, for up to %g s"
    log.warning(what, name, index, MAX_WAIT)
    try:
        opened = await open_store()
    except StorageError:
        return False  # whoever opens the log next hears of it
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
        log.warning("%s: entry %d is there again", name, index)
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
