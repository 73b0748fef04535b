"""Moving a log of an open store to another identity."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from mosaik.encoding.digest import short
from mosaik.errors import SnapshotUnavailable
from mosaik.primitives.hard_state import SnapshotRef
from mosaik.storage.contract import LogIdentity
from mosaik.storage.engine import Change
from mosaik.storage.framework.access import logger
from mosaik.storage.framework.format.metadata import log_metadata_codec
from mosaik.storage.framework.format.segments import all_segments
from mosaik.storage.framework.log import GroupLog
from mosaik.storage.framework.ownership import check_identity, plain_identity
from mosaik.storage.framework.state import LogSlot
from mosaik.storage.framework.store import EngineStore


def move_log(
    store: EngineStore, old: bytes, identity: LogIdentity, snapshot: SnapshotRef | None = None
) -> None:
    """Move the closed log of the group ``old`` to a new identity; see `mosaik.admin.rebind`.

    A snapshot file contains its group id, so the caller passes a ``snapshot`` with the new id. It
    replaces the log's snapshot in the same transaction.
    """
    with store.access.lock:
        check_identity(identity, store.metadata, store.url)
        new = bytes(identity.group)
        engine = store.open_logs.require_closed(old, new)
        metadata = store.catalog.get(old)
        # Refuse a corrupt log: an interrupted move would lose the mark that reveals the corruption.
        _ = store.catalog.state(metadata)
        if snapshot is None and metadata.snapshot is not None and metadata.last_pruned.index:
            raise SnapshotUnavailable(
                f"the log of group {short(old)} is pruned, so its snapshot must move to the new "
                "group id with it; stop the node and run `mosaik log rebind`",
                url=store.url,
            )
        moved = replace(metadata, identity=plain_identity(identity), snapshot=snapshot)
        meta = log_metadata_codec.encode(moved)
        store.catalog.expect(identity)
        # Segments without metadata are not a log yet. An interrupted move may have left some.
        store.access.transact(engine, [Change(log=new, drop=True)])
        for segments in all_segments(store.catalog.segments(old)):
            store.access.transact(engine, [Change(log=new, segments=segments)])
        mark = store.catalog.mark(old)
        with store.marks.restored_if_full(old, mark):
            store.marks.remove(old)
            store.access.transact(
                engine, [Change(log=new, meta=meta), Change(log=old, drop=True, meta=b"")]
            )
        store.marks.acknowledge(new, mark)
        store.marks.flush()


def rebind_unused(
    store: EngineStore, identity: LogIdentity, require: Callable[[GroupLog[Any]], None] | None
) -> None:
    """Move a never-used log to this identity, if it has the same key and machine but other settings.

    Such a log remains after the peers have refused a join, and it holds no vote or entry. It keeps its
    store id, so the data directory's record of it stays correct. Does nothing if there is no such log or
    a running group has it open. ``require`` is called with the old log before the move, and raises to
    prevent it.
    """
    with store.access.lock:
        store.access.require_usable()
        check_identity(identity, store.metadata, store.url)
        with store.access.translate_errors():
            old = store.catalog.find_unused(plain_identity(identity))
        if old is None:
            return
        if (slot := store.open_logs.find(old)) is not None:
            if not slot.released:
                return
            store.open_logs.remove(old)
        if require is not None:
            with store.access.translate_errors():
                metadata = store.catalog.get(old)
                state = store.catalog.state(metadata)
            require(GroupLog(store, LogSlot(metadata.identity, state, read_only=True), None))
        move_log(store, old, identity)
    message = "%s: the log of group %s was never used, and now is that of group %s"
    logger.info(message, store.url, short(old), short(identity.group))
