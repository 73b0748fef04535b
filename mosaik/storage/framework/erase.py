"""Erasing the pruned entries of an open log from the store's files."""

from typing import Any

from mosaik.errors import StorageUnavailable
from mosaik.storage.engine import Change
from mosaik.storage.framework.log import GroupLog
from mosaik.storage.framework.repair import uncovered_segments
from mosaik.storage.framework.store import EngineStore


def erase_pruned(store: EngineStore, log: GroupLog[Any]) -> bool:
    """Erase a log's pruned entries from the store's files. All logs of the store are blocked meanwhile.

    A prune may leave some of its entries stored, so this deletes them, and then has the database rewrite its
    files. Returns False if the database cannot do that, so that its free space may still hold the entries.
    """
    store.check()
    with store.exclusive() as engine:
        if log.suspect is not None or store.lost_files:
            raise StorageUnavailable("the log is being repaired; try again later", url=store.url)
        group, pruned = log.identity.group, log.last_pruned
        # A prune keeps the whole segment in which it ends.
        with store.access.translate_errors():
            rest = uncovered_segments(store.catalog.segments(group), pruned)
        kept = [(each.first, each.blob) for each in rest]
        store.access.transact(
            engine, [Change(log=group, delete_below=pruned.index + 1, segments=kept)]
        )
    return erase_free_space(store)


def erase_free_space(store: EngineStore) -> bool:
    """Have the engine rewrite its files to erase deleted data.

    Return False if it cannot do that. All logs of the store are blocked during the rewrite.
    """
    if store.rewriter is None:
        return False
    with store.exclusive():
        store.access.change_files(store.rewriter.rewrite)
    return True
