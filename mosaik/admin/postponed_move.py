"""Delay the move of a node's logs to another store (``[storage] move_from``) until a group is joined.

A node starts before its program calls ``with_log_storage``. If that call still names the old store, a move
at the start would delete the store that the program is about to open. So a move begins at the start only if
the configuration chose the store of each log when that log was last opened. Otherwise the move waits until
a group needs the new store, and is refused if a join overrides it.
"""

import asyncio
from collections.abc import Coroutine
from typing import Any, Final

from mosaik._util.loops import run_in_thread
from mosaik.admin.move import StoreMove
from mosaik.storage.contract import LogIdentity


class PostponedMove:
    """A move between stores (``move_from``) that waits until a group needs the new store.

    Each group calls this object before it opens its log.
    """

    def __init__(self, move: StoreMove) -> None:
        self._move: Final = move
        self._lock: Final = asyncio.Lock()
        self._is_done = False
        #: The log and the override of each group's latest join.
        self._joins: Final[dict[bytes, tuple[LogIdentity, str | None]]] = {}

    def __call__(self, identity: LogIdentity, override: str | None) -> Coroutine[Any, Any, None]:
        """Move the logs now if this group will use the new store. See `StoreMove.needs_target`.

        ``override`` is the URL that the group passed to ``with_log_storage``, or None.
        """
        # At once, because the coroutine of a group that was joined just before may never yield.
        self._joins[identity.group] = identity, override
        return self._move_if_needed(identity, override)

    async def _move_if_needed(self, identity: LogIdentity, override: str | None) -> None:
        if self._is_done or not await run_in_thread(self._move.needs_target, identity, override):
            return
        async with self._lock:
            if self._is_done:
                return
            for other, its_override in [*self._joins.values()]:
                if its_override is not None:  # One group's refusal holds for all.
                    await run_in_thread(self._move.needs_target, other, its_override)
            await self._move.run_in_thread()
            self._is_done = True
