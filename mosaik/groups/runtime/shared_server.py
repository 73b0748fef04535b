"""Finding the members whose logs are in the same database as this node's. They fail together."""

import logging
from contextlib import suppress
from functools import partial
from operator import ne
from typing import Final
from weakref import WeakSet

from mosaik.errors import StorageError
from mosaik.groups.runtime.log.open import OpenedLog
from mosaik.groups.runtime.state import GroupState
from mosaik.primitives.ids import short
from mosaik.storage.store.siblings import HasSiblings
from mosaik.storage.store.store import EngineStore

log = logging.getLogger("mosaik.groups")

#: The open stores that were warned of. One warning is enough for all their groups.
_warned: Final[WeakSet[EngineStore]] = WeakSet()


async def watch_shared_server(opened: OpenedLog, state: GroupState) -> None:
    """Keep ``state.server_peers`` current while the log is open, and warn when it first has any."""
    store, group = opened.store, opened.identity.group
    if not isinstance(store.remote, HasSiblings):
        return
    with suppress(StorageError):  # The check of the store's ownership reports it.
        while True:
            configuration = state.configuration.value
            members = {each.replica.peer for each in configuration.members} - {store.record.peer}
            if members:
                members &= await opened.call_in_turn(partial(store.sibling_peers, group))
            if members and not state.server_peers and store not in _warned:
                _warned.add(store)
                log.warning(
                    "%s: members of group %s share one database server. They fail together, and a "
                    "failover to an asynchronous standby takes the same entries from all their logs; "
                    "give each member its own server, or make the standby synchronous",
                    opened.describe().url,
                    short(group),
                )
            state.server_peers = tuple(sorted(members))
            await state.configuration.until(partial(ne, configuration))
