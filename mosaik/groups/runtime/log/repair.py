"""Getting a damaged entry back from other members, before a replica starts on its log."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from typing import TYPE_CHECKING

from mosaik.errors import StorageError
from mosaik.groups.runtime.log.open import DamagedLog, open_damaged
from mosaik.groups.runtime.log.repair_fetch import LONGEST, Loans

if TYPE_CHECKING:
    from mosaik.groups.runtime.lifecycle import RunningGroup

__all__ = ["repair"]

log = logging.getLogger("mosaik.groups")


async def repair(running: RunningGroup, index: int) -> bool:
    """Whether somebody gave a damaged entry back, and what else is missing beside it."""
    what = "%s: entry %d is damaged; asking the others for it, for up to %g s"
    log.warning(what, running.config, index, LONGEST)
    try:
        opened = await open_damaged(running.storage, running.config, running.node)
    except StorageError:
        return False  # whoever opens the log next hears of it
    loans = running.replica.loans
    loans.read_for_repair = opened.read_for_repair
    mending = asyncio.create_task(_borrow(loans, opened, index))
    ends = [mending, *map(asyncio.create_task, (running.stopping.wait(), loans.in_vain()))]
    try:
        await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        if not mending.done() or isinstance(mending.exception(), StorageError):
            return False
        mending.result()
        log.warning("%s: entry %d is there again", running.config, index)
        return True
    finally:
        for task in ends:
            task.cancel()
        await asyncio.gather(*ends, return_exceptions=True)
        loans.read_for_repair = None
        await opened.close()


async def _borrow(loans: Loans, opened: DamagedLog, index: int) -> None:
    first = await opened.first_corrupt(index)
    async with contextlib.aclosing(loans.borrow(first)) as lent:
        async for entries in lent:
            if await opened.repair(entries):
                return
