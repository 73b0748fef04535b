"""Waiting for the process that a starting node replaces.

Theory of operation
-------------------
A server that reloads starts the new process before the old one has ended. The old one releases its
ports, its stores and its data directory one by one, and in no fixed order if it is killed. So a node
repeats each step that finds one of them in use, under one deadline that counts from the node's start.

Waiting changes nothing about exclusion. Each attempt takes the same lock as a first attempt, and a
failed one holds nothing. It polls, because a blocking lock could not be cancelled, and no event tells
that a port is free.

This process and its ancestors are not predecessors: they release nothing while this one waits.
"""

import asyncio
from typing import Final

from mosaik._system.holders import Held
from mosaik._util.logging import get_logger
from mosaik.errors import MosaikError, NetworkError, StorageLocked

log = get_logger("mosaik.network")

#: Seconds between two attempts.
_POLL_INTERVAL: Final = 0.1
_USE_A_CLIENT: Final = (
    "run the server as `mosaik node -- COMMAND`, and use a Client or mosaik.web.Member"
)
_IN_THIS_PROCESS: Final = (
    "A reloader, a second import or a notebook may have started the node twice"
)
_IN_AN_ANCESTOR: Final = (
    "That process started this one. A reloader (Flask's, Django's) and gunicorn's --preload also run the "
    "application in a parent that does not serve. Turn off the reloader or --preload, or "
    f"{_USE_A_CLIENT}. Or start the node at the first request (once, under a lock), and not at import"
)


class PredecessorWait:
    """A starting node's wait for an earlier process to release a directory, a port or a store.

    The wait ends `timeout` seconds after `start`, by the event loop's clock.
    """

    def __init__(self, timeout: float = 0.0, start: float = 0.0) -> None:
        self._timeout = timeout
        self._deadline = start + timeout
        self._has_waited = False

    async def should_retry(self, error: MosaikError) -> bool:
        """Pause and return True if an earlier process may yet release what `error` reports as in use.

        If it is in use and waiting cannot help, add the remedy to the error's message.
        """
        held = error.__cause__ if isinstance(error.__cause__, Held) else None
        if held is None and not isinstance(error, StorageLocked):
            return False
        problem = str(error) if held is None else held.problem
        remaining = self._deadline - asyncio.get_running_loop().time()
        if held is not None and held.holder.is_self:
            message = f"{error}. {_IN_THIS_PROCESS}"
        elif held is not None and held.holder.is_ancestor:
            # Another address may be the remedy for a port. Another directory would be another node.
            message = f"{error if isinstance(error, NetworkError) else problem}. {_IN_AN_ANCESTOR}"
        elif remaining <= 0:
            message = (
                f"{error}. It was not released within predecessor_timeout ({self._timeout:g} s) of "
                f"the node's start. Several workers cannot share a node: {_USE_A_CLIENT} in each"
            )
        else:
            if not self._has_waited:
                self._has_waited = True
                log.warning("waiting up to %.0f s for a predecessor: %s", remaining, problem)
            await asyncio.sleep(min(_POLL_INTERVAL, remaining))
            return True
        error.args = (message,)
        return False
