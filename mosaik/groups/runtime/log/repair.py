"""Getting a damaged entry back from other members, before a replica starts on its log."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from typing import TYPE_CHECKING

from mosaik.errors import StorageError
from mosaik.groups.runtime.log.open import CorruptLog, open_corrupt_log
from mosaik.groups.runtime.log.repair_fetch import MAX_WAIT, RepairFetcher

if TYPE_CHECKING:
    from mosaik.groups.runtime.lifecycle import RunningGroup

__all__ = ["repair"]

log = logging.getLogger("mosaik.groups")


async def repair(running: RunningGroup, index: int) -> bool:
    """Whether somebody gave a damaged entry back, and what else is missing beside it."""
    what = "%s: entry %d is damaged; asking the others for it, for up to %g s"
    log.warning(what, running.config, index, MAX_WAIT)
    try:
        opened = await open_corrupt_log(running.storage, running.config, running.node)
    except StorageError:
        return False  # whoever opens the log next hears of it
    fetcher = running.driver.repair_fetcher
    fetcher.reader = opened.read_for_repair
    repairing = asyncio.create_task(_fetch_and_repair(fetcher, opened, index))
    tasks = [
        repairing,
        *map(asyncio.create_task, (running.stopping.wait(), fetcher.wait_until_timeout())),
    ]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        if not repairing.done() or isinstance(repairing.exception(), StorageError):
            return False
        repairing.result()
        log.warning("%s: entry %d is there again", running.config, index)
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
