"""Finding the members whose logs are on the same server as this node's. They fail together.

A member that uses the same tables is found by its log, even if it is stopped. A member in another
schema or database is found by a lock that its database session holds.
"""

import asyncio
from contextlib import suppress
from functools import partial
from operator import ne
from typing import Final
from weakref import WeakSet

from mosaik._util.logging import get_logger
from mosaik._util.pacing import Backoff
from mosaik.encoding.digest import short
from mosaik.errors import StorageError
from mosaik.replica.log.open import OpenedLog
from mosaik.replica.state import GroupState
from mosaik.storage.framework.siblings import HasSiblings
from mosaik.storage.framework.store import EngineStore

log = get_logger("mosaik.groups")

#: Seconds between searches for the members that were not found yet.
_FIRST_PAUSE: Final = 1.0
_LONGEST_PAUSE: Final = 600.0
#: The open stores that were warned of. One warning is enough for all their groups.
_warned: Final[WeakSet[EngineStore]] = WeakSet()


async def watch_shared_server(opened: OpenedLog, state: GroupState) -> None:
    """Keep ``state.server_peers`` up to date with the members whose logs share this node's database server.

    Warn when the first such member is found.
    """
    store, group = opened.store, opened.identity.group
    if not isinstance(store.remote, HasSiblings):
        return
    found: set[bytes] = set()
    with suppress(StorageError):  # The check of the store's ownership reports it.
        while True:
            configuration = state.configuration.value
            members = {each.replica.peer for each in configuration.members} - {store.metadata.peer}
            if members:
                found |= await opened.call_in_turn(partial(store.sibling_peers, group))
            backoff = Backoff(_FIRST_PAUSE, _LONGEST_PAUSE)
            while state.configuration.value == configuration:
                if members:
                    found |= await opened.call_in_turn(
                        partial(store.meet_on_server, members - found)
                    )
                _publish(opened, state, members & found)
                # Poll, because nothing announces that another member has opened its store.
                with suppress(TimeoutError):
                    async with asyncio.timeout(backoff.next() if members - found else None):
                        await state.configuration.until(partial(ne, configuration))


def _publish(opened: OpenedLog, state: GroupState, peers: set[bytes]) -> None:
    if peers and not state.server_peers and opened.store not in _warned:
        _warned.add(opened.store)
        log.warning(
            "%s: members of group %s share one database server. They fail together, and a "
            "failover to an asynchronous standby takes the same entries from all their logs; "
            "give each member its own server, or make the standby synchronous",
            opened.describe().url,
            short(opened.identity.group),
        )
    state.server_peers = tuple(sorted(peers))
