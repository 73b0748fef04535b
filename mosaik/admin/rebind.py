"""Moving a log to another identity: the cure when a group's parameters were changed on purpose.

A group's id is made of its key and its parameters, so a group with other parameters is another group, and
would begin anew. `rebind` carries the log over instead. It has to be done at every node, while the node is
stopped; a node where it was not done does not find the others.
"""

from __future__ import annotations

from mosaik.errors import ConfigError
from mosaik.primitives.ids import short
from mosaik.storage.contract import LogIdentity, Store
from mosaik.storage.offline import as_engine_store

__all__ = ["rebind"]


def rebind(store: Store, identity: LogIdentity) -> LogIdentity:
    """Gives the log that has this identity's key the rest of this identity.

    Interrupted at any moment, the log is whole under the old identity or under the new one.

    Returns:
        The identity that it had; the given one when there is nothing to do.

    Raises:
        ConfigError: the store holds no log with this key, or it is of a kind that cannot do this.
        StorageMismatch: the store is another node's.
    """
    inner = as_engine_store(store)
    for held in inner.logs():
        if held.key == identity.key:
            if held.group != identity.group:
                inner.move_log(held.group, identity)
            return held
    raise ConfigError(
        f"the store {inner.url} holds no log under this group key (its logs: "
        f"{', '.join(short(held.group) for held in inner.logs()) or 'none'})"
    )
