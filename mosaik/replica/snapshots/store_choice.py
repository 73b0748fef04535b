"""The choice of the snapshot store for a log. The snapshots must last as long as the log."""

import weakref
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from mosaik._util.logging import get_logger
from mosaik.errors import ConfigError
from mosaik.replica.snapshots.policy import SnapshotPolicy
from mosaik.state_machine.protocol.state_machine import StateMachine
from mosaik.storage.snapshots import SnapshotStore, open_snapshot_store
from mosaik.storage.snapshots.memory import MemorySnapshotStore
from mosaik.storage.url import is_memory_url

log = get_logger("mosaik.groups")

#: Why a node has no snapshot store, and the remedy.
NO_STORE: Final = (
    "this node has no snapshot store; set [network] data_dir or [snapshots] url, or call "
    "with_snapshots(SnapshotPolicy(url=...))"
)

#: The snapshots of the in-memory log stores that the application owns, by the store's ``id()``.
#: Such a store may be joined again after its group was closed.
_companions: Final[dict[int, MemorySnapshotStore]] = {}


def why_no_snapshots(machine: StateMachine[Any, Any, Any]) -> str:
    """Return why a group takes no snapshots, with the remedy: it lacks a store or the machine's support."""
    if machine.supports_snapshots:
        return NO_STORE
    name = type(machine).__name__
    return f"{name} does not support snapshots; define both snapshot() and restore()"


def choose_store(
    policy: SnapshotPolicy,
    *,
    log_url: str,
    volatile: bool,
    owner: object,
    data_dir: Path | None,
    is_remote: bool = False,
) -> SnapshotStore | None:
    """Return the snapshot store for a log, or None if the node has neither a URL nor a data directory for it.

    A ``volatile`` log may be lost when the process dies. The snapshots of a log in memory stay in
    memory as long as the object ``owner`` exists.
    """
    store = policy.store
    if store is None:
        # A volatile log in a file survives a clean restart, so its snapshots must too.
        if volatile and is_memory_url(log_url):
            # Files would outlast the member, and no purge waits for a former member that was volatile.
            if policy.url not in (None, "memory"):
                log.info("the snapshots stay in memory, because the log is in memory")
            return _companion(owner)
        if policy.url is None and data_dir is None:
            return None
        store = open_snapshot_store(policy.url, data_dir=data_dir)
        if is_remote and policy.url is None and policy.enabled:
            log.warning(
                "the log is in %s, but its snapshots are in %s. A backup of the database alone cannot "
                'restore a pruned log; set [snapshots] url to another store, or to "file" to silence '
                "this warning",
                log_url,
                store.url,
            )
    # A volatile log may use a volatile store only if the application keeps that store.
    if not store.durable and not (
        volatile and (policy.store is not None or is_memory_url(log_url))
    ):
        raise ConfigError(
            f"the log in {log_url} outlasts a restart, but the snapshot store {store.url} does not, "
            "so a restart would lose the pruned entries; choose a durable snapshot store, such as 'file'"
        )
    return store


def _companion(owner: object) -> MemorySnapshotStore:
    store = _companions.get(id(owner))
    if store is None:
        store = MemorySnapshotStore()
        with suppress(TypeError):  # The owner's class has slots and allows no weak references.
            weakref.finalize(owner, _companions.pop, id(owner), None)
            _companions[id(owner)] = store
    return store
