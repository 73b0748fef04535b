"""Saves the state of a member that is stopping, if its log has lost entries that were already applied.

The state may be the last copy of acknowledged commands. It is saved twice:

* as a snapshot, from which `mosaik.admin.force_new` continues;
* as a backup in the data directory, which needs no store. The server may have lost the whole log.

Nothing is written to the log's store. After a write, the server that still has the lost entries would
count as rolled back, and bringing that one back is the better remedy. So no log records the snapshot, and
`Inventory` keeps it if the node restarts.

A member that ends while its server does not answer cannot know whether a failover will lose entries. It saves
only the snapshot, which `Inventory` deletes if the log turns out to hold them.
"""

from contextlib import aclosing, closing, nullcontext
from pathlib import Path
from shlex import quote
from typing import Any

from msgspec.structs import replace

from mosaik._util.logging import get_logger
from mosaik._util.loops import run_in_thread
from mosaik.encoding.digest import short
from mosaik.errors import ClusterLost, CorruptEntry, UnexpectedStore
from mosaik.primitives.hard_state import SnapshotRef
from mosaik.replica.apply.applier import Applier
from mosaik.replica.snapshots.contents import Capture
from mosaik.replica.snapshots.store_choice import why_no_snapshots
from mosaik.storage import GroupLog
from mosaik.storage.backup.file import write_backup
from mosaik.storage.backup.format import (
    BackupHeader,
    encrypt_backup,
    intact_header,
    replace_by_snapshot,
    stream_backup,
)
from mosaik.storage.data_dir.unrestored import known_groups
from mosaik.storage.snapshots.archive import SnapshotArchive

_logger = get_logger("mosaik.groups")


def _has_state(applier: Applier) -> bool:
    return not applier.is_suspended and bool(applier.metadata(b"").first_command)


def needs_rescue(cause: BaseException | None, applier: Applier, log: GroupLog[Any]) -> bool:
    """Return True if a stopping member must save its state, because its log may lack applied entries.

    ``cause`` is the error that ended the group, or None. The result is False if the machine has no complete
    state.
    """
    if not _has_state(applier):
        return False
    if cause is None:  # The node was stopped while it waited for a member that has the entries.
        return log.suspect is not None and log.last_id.index < applier.applied
    if isinstance(cause, CorruptEntry):
        return cause.index <= applier.applied
    if isinstance(cause, UnexpectedStore):
        # Local files may only have been moved or unmounted. Writing would create their directory again.
        return log.store.remote is not None
    return isinstance(cause, ClusterLost)


async def rescue_state(
    applier: Applier,
    log: GroupLog[Any],
    archive: SnapshotArchive | None,
    *,
    data_dir: Path | None,
    key_floor: int,
) -> str:
    """Save a stopped member's state as a snapshot and as a backup, because its log may have lost entries.

    Return a sentence for the operator that says where the state was saved, or why it was not.
    """
    state = f"The state up to index {applier.applied}"
    if archive is None or not applier.machine.supports_snapshots:
        return f"{state} was NOT saved, because {why_no_snapshots(applier.machine)}"
    try:
        snapshot = await _write_snapshot(applier, log, archive)
    except Exception as error:  # noqa: BLE001 - a third-party store may raise anything
        return f"{state} was NOT saved: {error}"
    saved = f"{state} was saved in {archive.store.url}, and `mosaik recover` continues from it"
    if data_dir is None:
        return saved
    name = f"{short(log.identity.group)}-{short(snapshot.metadata.cluster_id)}-{applier.applied}"
    path = data_dir / f"applied-{name}.backup"
    try:
        groups = await run_in_thread(known_groups, data_dir)
        head = BackupHeader.now(
            log.store.describe().url, log.identity.peer, hot=True, groups=groups
        )
        header = replace_by_snapshot(intact_header(log.identity, log), snapshot)
        logs = [(replace(header, key_floor=key_floor), log)]
        pieces = stream_backup(head, logs, run_in_thread, lambda _: nullcontext(archive))
        async with aclosing(encrypt_backup(archive.keys, pieces)) as encrypted:
            await write_backup(path, encrypted)
    except Exception as error:  # noqa: BLE001 - as above
        return f"{saved}. No backup was made of it: {error}"
    return f"{saved}. If no store is usable, `mosaik log restore --new-cluster` takes {quote(str(path))}"


async def save_as_precaution(
    name: str, applier: Applier, log: GroupLog[Any], archive: SnapshotArchive | None
) -> None:
    """Save a stopped member's state as a snapshot, because its database server does not answer.

    A failover of that server might lose entries. The outcome is logged. Nothing is saved if the group takes
    no snapshots.
    """
    if archive is None or not (applier.machine.supports_snapshots and _has_state(applier)):
        return
    state = f"{name}: the store is unavailable, and the state up to index {applier.applied}"
    try:
        await _write_snapshot(applier, log, archive)
    except Exception as error:  # noqa: BLE001 - a third-party store may raise anything
        _logger.warning("%s was NOT saved: %s", state, error)
    else:
        _logger.info("%s was saved in %s", state, archive.store.url)


async def _write_snapshot(
    applier: Applier, log: GroupLog[Any], archive: SnapshotArchive
) -> SnapshotRef:
    last, metadata = applier.whole_position()
    metadata = replace(metadata, cluster_id=log.hard_state.cluster_id)
    capture = Capture(applier.machine, applier.sessions.export(), isolation=applier.isolation)
    with closing(capture):  # The applier has stopped, so the chunks may be taken at any pace.
        async with aclosing(capture.chunks()) as chunks:
            return await archive.write(last, metadata, chunks)
