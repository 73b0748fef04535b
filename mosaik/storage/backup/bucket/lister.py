"""`Lister`, which lets the groups of a node share one request for the names in their backup's bucket.

A listing has the objects of every group, because obstore cannot ask for the start of a name. If each group
made its own, the requests would grow with the square of their number.

Nothing is cached. A caller only gets a listing that began after its call, so that listing has the caller's
own uploads, and a bootstrap or a deletion may rely on it.
"""

import asyncio
from dataclasses import dataclass
from typing import Final

from mosaik.storage.snapshots.contract import SnapshotStore

#: Seconds for which a listing waits for the other groups, whose timers are set to the same instant.
_GATHERING: Final = 0.005


@dataclass(slots=True)
class _Round:
    outcome: list[str] | Exception | None = None


class Lister:
    """Lists the objects at one backup URL. Callers that ask at the same time share one request."""

    def __init__(self) -> None:
        self._listing: Final = asyncio.Lock()
        self._next = _Round()

    async def names(self, store: SnapshotStore) -> list[str]:
        """Return the names of all objects, from a listing that began after this call.

        One caller makes the request for all. If that caller is cancelled, another repeats it with its own
        ``store``.
        """
        joined = self._next
        async with self._listing:
            if joined.outcome is None:
                await asyncio.sleep(_GATHERING)
                self._next = _Round()
                try:
                    joined.outcome = await store.names("")
                except Exception as error:  # noqa: BLE001 - each caller raises it below
                    joined.outcome = error
        if isinstance(joined.outcome, Exception):
            raise joined.outcome
        return joined.outcome
