"""Detection of a store on a database server that was rolled back, for example by restoring a backup.

It applies to every `HasEpoch` engine. It compares the store with the local `Watermark` file, which records
epochs and each log's `Mark`.

Theory of operation
-------------------
A database server may be restored from an old backup, or replaced by a lagging standby, without any
notice. A node with a data directory therefore keeps the store's watermark there.

That node is not the store's only writer, though. A tool may have reset a log, or the node may have
run without its data directory, and then the marks are obsolete. The store's
`HasEpoch.last_write_epoch` tells these cases apart:

- If it equals the watermark's ``write_epoch``, the marks are valid. They are also valid if it
  equals the ``open_epoch``, because the node may have crashed after a write and before recording
  it.
- If it is otherwise greater, another process has written, and the watermark is recreated without
  marks. But if that was a tool which replaced some logs, the others keep theirs.
- If it is less, the store was rolled back.

Epochs without a write do not matter, because the store did not change in them.

A rolled-back store is refused until a newer copy is put back or a tool has replaced each of its
logs. It is never reset automatically, because it may hold the last copy of the data.

The watermark's file name is derived from the URL, which can change, for example after a failover to
a standby. All watermarks with this store's id are therefore searched, and the one with the latest
write is used. This also detects a URL that points back to the store's previous, outdated location.

Replacing the logs of a rolled-back store
-----------------------------------------
A tool that runs on another machine cannot update the node's watermark, so it records the
replacement in the store itself (`successor_store`). When it resets a log or forces a new cluster,
that log's metadata gets a new store id. Once the last log has been replaced, the store adopts that
id. The node then sees a different store, to which its marks do not apply. It keeps the old
watermark in case the old store returns.

As soon as the node writes such a log's metadata, the metadata names the store that holds it again, like
any other.
"""

import os
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from shlex import quote

import msgspec

from mosaik._system.fs import exists, matching
from mosaik._system.sharing import rename_over
from mosaik._system.syncs import copy_synced, rename_synced
from mosaik.encoding.digest import short
from mosaik.errors import CorruptEntry, StorageError
from mosaik.storage.engine import Engine, HasEpoch
from mosaik.storage.framework.batch import STORE_ID_SIZE
from mosaik.storage.framework.crash_recovery import is_complete
from mosaik.storage.framework.format.metadata import (
    STORE_KEY,
    StoreMetadata,
    log_metadata_codec,
    store_metadata_codec,
)
from mosaik.storage.framework.format.watermark import Header, Watermark
from mosaik.storage.framework.ownership import claim


def claim_remote_store(
    engine: Engine, remote: HasEpoch, peer: bytes, url: str, path: Path
) -> tuple[StoreMetadata, Watermark]:
    """Check that a remote store was not rolled back and belongs to this node. Return what `claim` returns.

    ``remote`` is ``engine`` without any wrapper. ``path`` is the local watermark file, which records what the
    store has acknowledged.
    """
    _adopt_newest_watermark(engine, remote, url, path)
    _compare(engine, remote, url, path)
    metadata, watermark = claim(engine, peer, url, path)
    assert watermark is not None
    # Record the current epoch before the first write can happen in it.
    try:
        watermark.write_header(
            Header(metadata.store, write_epoch=remote.last_write_epoch, open_epoch=remote.epoch)
        )
    except BaseException:
        watermark.close()
        raise
    return metadata, watermark


def _adopt_newest_watermark(engine: Engine, remote: HasEpoch, url: str, path: Path) -> None:
    """Copy this store's newest watermark file, which records what it has acknowledged, to ``path``.

    The file is named after the store's URL, so it has another name if the URL has changed. It is copied and
    not moved, because a tool may open a copy of the database while the node runs on the original.
    """
    blob = engine.meta(STORE_KEY)
    if blob is None:
        return
    current = _header_of(path)
    if current is None and exists(path):
        return  # The file is unreadable. The next attempt to open it reports why.
    store = store_metadata_codec.decode(blob, url=url).store
    scheme = path.name.partition("-")[0]
    headers = [
        (_header_of(each), each) for each in matching(path.parent, f"{scheme}-*{path.suffix}")
    ]
    candidates = [(header, each) for header, each in headers if header and header.store == store]
    if not candidates:
        return  # Keep the file at `path`: it may describe this same location before it was emptied.
    # On a tie prefer `path`: the watermark of a copy that a tool has only read is no newer.
    newest, newest_path = max(
        candidates, key=lambda one: (one[0].write_epoch, one[1] == path, one[0].open_epoch)
    )
    if newest_path == path:
        return
    if newest.write_epoch > remote.last_write_epoch:
        # A tool may also have written to a copy. The marks at `path` may then be right, so they are
        # kept.
        watermark = Watermark.open(newest_path)
        assert watermark is not None, newest_path
        with closing(watermark):
            caveat = (
                f". But if {newest_path} describes only a copy of the store that was used "
                "for a test, remove that file, and nothing else"
            )
            raise _refuse_rollback(engine, watermark, newest_path, url, caveat)
    if current is not None and current.store != store:
        _archive_watermark(path, current)
    draft = path.with_name(f"{path.name}.draft")
    copy_synced(newest_path, draft)
    rename_synced(draft, path)


def set_watermark_aside(path: Path) -> None:
    """Rename a deleted store's watermark file, so that a new store can use its path.

    The file records what the deleted store acknowledged, so it still detects an outdated copy of that store's
    database.
    """
    if (header := _header_of(path)) is not None:
        _archive_watermark(path, header)
    else:
        path.unlink(missing_ok=True)


def _archive_watermark(path: Path, header: Header) -> None:
    """Move the file that records another store's acknowledged writes to a name with that store's id.

    The file is kept because the URL may lead to that store again. If a file that is at least as new has that
    name already, the one at ``path`` is deleted instead.
    """
    scheme = path.name.partition("-")[0]
    archive = path.with_name(f"{scheme}-{header.store.hex()}{path.suffix}")
    archived = _header_of(archive)
    if archived is not None and archived.write_epoch >= header.write_epoch:
        path.unlink()
    else:
        rename_over(path, archive)


def _refuse_rollback(
    engine: Engine, watermark: Watermark, path: Path, url: str, caveat: str = ""
) -> CorruptEntry:
    """Return the error for a rolled-back store, and record the refusal in the node's local watermark file."""
    watermark.write_header(watermark.header._replace(clean=False))
    groups = [short(group) for group in _unreplaced_logs(engine, watermark.header.store, url)]
    return CorruptEntry(
        0,
        (
            "it was rolled back after this node last opened it: the server was restored from a "
            "backup, replaced by a lagging standby, or emptied. Bring back a newer "
            f"one{_remedy_for_logs(groups) if groups else _remedy_for_empty_store(path)}{caveat}"
        ),
        url=url,
    )


def _remedy_for_empty_store(path: Path) -> str:
    return (
        ", or put a backup there with `mosaik log restore`, without --data-dir and without the node's "
        "configuration. Or, if "
        f"the group still works without this node, remove {path} and run `mosaik log "
        f"reset --data-dir {quote(str(path.parent))}`: the node then starts empty, as a new replica"
    )


def _remedy_for_logs(groups: Sequence[str]) -> str:
    """Return the advice for rolled-back logs, which may be the last copies of their groups' data."""
    first, *others = groups
    then = f". After that, the same for {', '.join(others)}" if others else ""
    return (
        f". If there is none, and group {first} still works without this node, run "
        f"`mosaik log reset --group {first}` to rejoin as a new member. If the group does "
        "not work, RESET NOTHING, because this log may be all that is left of it: stop "
        "all its nodes, and make a plan of all their stores with `mosaik recover plan "
        f"--rolled-back --group {first}`{then}"
    )


def _header_of(path: Path) -> Header | None:
    """Return the header of the file that records what a store has acknowledged.

    Return None if the file is missing or unreadable.
    """
    with suppress(StorageError):
        watermark = Watermark.open(path)
        if watermark is not None:
            with closing(watermark):
                return watermark.header
    return None


def _compare(engine: Engine, remote: HasEpoch, url: str, path: Path) -> None:
    """Raise `CorruptEntry` if the store is older than the local watermark file at ``path`` says.

    That file records what the store has acknowledged. If it is obsolete, because another process has written
    to the store or the store is a different one, update or replace it so that `claim` can rely on it.
    """
    blob = engine.meta(STORE_KEY)
    store = store_metadata_codec.decode(blob, url=url).store if blob is not None else None
    watermark = Watermark.open(path)
    if watermark is not None:
        with closing(watermark):
            header = watermark.header
            # The epochs are comparable only if the watermark belongs to this store.
            if store in {None, header.store}:
                # A store that was refused earlier may have been written since, so that its epoch
                # has caught up.
                is_incomplete = not header.clean and not is_complete(engine, watermark, url=url)
                if (
                    remote.last_write_epoch in {header.write_epoch, header.open_epoch}
                    and not is_incomplete
                ):
                    return
                if remote.last_write_epoch < header.write_epoch or is_incomplete:
                    raise _refuse_rollback(engine, watermark, path, url)
                unreplaced = {*_unreplaced_logs(engine, header.store, url)}
                if store is not None and {*engine.logs()} - {STORE_KEY} - unreplaced:
                    # The rollback for which one group was recovered may have hit the others too.
                    for group in {*watermark.logs} - unreplaced:
                        watermark.remove(group)
                    return
        # Windows neither deletes nor renames the file while it is open.
        if store in {None, header.store}:
            path.unlink()
        else:
            _archive_watermark(path, header)
    if store is not None:
        Watermark.create(path, Header(store)).close()


def _unreplaced_logs(engine: Engine, store: bytes, url: str) -> list[bytes]:
    """Return the groups whose logs no recovery tool has replaced since the store got the id ``store``."""
    return sorted(group for group, store_id in _store_ids(engine, url) if store_id in {None, store})


def successor_store(
    engine: Engine, metadata: StoreMetadata, group: bytes, url: str
) -> tuple[bytes, StoreMetadata]:
    """Return the store id for a log that a recovery tool is replacing, and the store's new metadata.

    Each replaced log gets the same new id. When the last log is replaced, the store takes that id too, so
    that the node sees a new store instead of a rolled-back one.
    """
    others = {store_id for other, store_id in _store_ids(engine, url) if other != group}
    successors = others - {None, metadata.store}
    successor = next(iter(successors), None) or os.urandom(STORE_ID_SIZE)
    if others - successors:  # Some logs have not been replaced yet.
        return successor, metadata
    return successor, msgspec.structs.replace(metadata, store=successor)


def _store_ids(engine: Engine, url: str) -> list[tuple[bytes, bytes | None]]:
    """Return each log's group id and the store id in its metadata, or None if that is unreadable."""
    return [
        (group, _store_id_of(engine, group, url)) for group in engine.logs() if group != STORE_KEY
    ]


def _store_id_of(engine: Engine, group: bytes, url: str) -> bytes | None:
    try:
        return log_metadata_codec.decode(engine.meta(group) or b"", url=url).store
    except CorruptEntry:
        return None
