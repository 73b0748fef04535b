"""Online backup of running groups.

A backup holds the log up to an applied index that covers the commit index at its start. That prefix never
changes, so it can be read in slices on the store's thread, between the node's writes, and still be
consistent.

If the node has a snapshot, the backup holds the newest one and the entries after it. A backup with history
starts at the oldest one instead, or at the first entry. The snapshot and the entries are protected from
deletion while they are read. That protection covers only a bounded amount of log, so a very slow backup
fails.

Several groups are read one after the other, so that only one log is protected at a time.
"""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, nullcontext
from functools import partial

import msgspec

from mosaik._util.loops import run_in_thread
from mosaik.errors import CorruptEntry, StorageUnavailable
from mosaik.replica.lifecycle import RunningGroup
from mosaik.replica.log.open import OpenedLog
from mosaik.replica.snapshots.inventory import Inventory
from mosaik.replica.state import FENCED
from mosaik.services.backup.header import pruned_meanwhile, read_applied_header
from mosaik.storage.backup.format import (
    SNAPSHOT_ERRORS,
    BackupEncoder,
    BackupHeader,
    encrypt_backup,
)
from mosaik.storage.data_dir.unrestored import known_groups
from mosaik.storage.framework.maintenance import list_groups


def _require_not_fenced(running: RunningGroup) -> None:
    if running.state.fenced.value:
        raise StorageUnavailable(f"cannot back up: {FENCED}")


async def _wait_for_catch_up(running: RunningGroup) -> None:
    try:
        await asyncio.wait_for(running.caught_up(), running.leader_timeout)
    except TimeoutError:
        volatile = running.opened is not None and running.opened.volatile
        remedy = (
            "do not stop the node, because its log exists only in memory"
            if volatile
            else "to save this node's log as it is, stop the node and run `mosaik log backup`"
        )
        raise StorageUnavailable(
            f"cannot back up: this node did not catch up with the commit index of {running.config} within "
            f"{running.leader_timeout:g} s; {remedy}"
        ) from None


def _require_readable(running: RunningGroup) -> OpenedLog:
    _require_not_fenced(running)
    if running.opened is None:
        raise running.store_unavailable()
    return running.opened


def stream_group(running: RunningGroup, history: bool = False) -> AsyncGenerator[bytes]:
    """Yield the bytes of a backup of one group."""
    return stream_groups([running], history)


async def stream_groups(groups: Sequence[RunningGroup], history: bool) -> AsyncGenerator[bytes]:
    """Yield the bytes of one backup of these groups of a node."""
    node = groups[0].node
    logs = {opened.store: opened for opened in map(_require_readable, groups)}
    known = await run_in_thread(known_groups, node.data_dir)
    if node.data_dir is None:
        for store, opened in logs.items():
            known += await opened.call(partial(list_groups, store))
    url = next(iter(logs)).describe().url
    log_times = [each.log_time() for each in groups]
    head = BackupHeader.now(url, bytes(node.peer), hot=True, groups=known, log_times=log_times)
    keys = next((store.keys for store in logs if store.keys), ())
    async with aclosing(encrypt_backup(keys, _encode(head, groups, history))) as pieces:
        async for piece in pieces:
            yield piece


async def _encode(
    head: BackupHeader, groups: Sequence[RunningGroup], history: bool
) -> AsyncGenerator[bytes]:
    encoder = BackupEncoder()
    start = encoder.start(head)  # It is sent once the first log is protected from pruning.
    for running in groups:
        async with aclosing(_encode_log(encoder, running, history)) as frames:
            async for frame in frames:
                yield start + frame
                start = b""
    for running in groups:
        _require_not_fenced(running)
    yield encoder.finish()


async def _encode_log(
    encoder: BackupEncoder, running: RunningGroup, history: bool
) -> AsyncGenerator[bytes]:
    """Yield one group's committed log as the frames of a backup file.

    If a majority has lost its in-memory log, no leader can say what is committed. The whole log is then
    included.
    """
    _require_readable(running)
    if running.view is not None and running.view.lost:  # No leader can confirm the commit index.
        committed = running.view.last_index
    else:
        await _wait_for_catch_up(running)
        if history:
            await running.snapshots.wait_for_scan()
        committed = running.host.applier.applied
    opened = running.opened
    if opened is None or running.view is None:
        raise running.store_unavailable()
    manager = running.snapshots
    inventory = manager.inventory
    pin = Inventory.pin_oldest if history else Inventory.pin_newest
    with nullcontext() if inventory is None else pin(inventory, committed) as snapshot:
        header = await opened.call(lambda: read_applied_header(opened, committed, snapshot))
        header = msgspec.structs.replace(header, key_floor=running.config.keys.floor)
        pieces = encoder.log(
            header,
            opened.storage,
            opened.call,
            lambda _: nullcontext(manager.require_inventory().archive),
        )
        try:
            async with aclosing(pieces):
                async for piece in pieces:
                    _require_not_fenced(running)
                    yield piece
        except SNAPSHOT_ERRORS as error:
            if snapshot is not None:
                # The node takes another for the next attempt.
                manager.report_invalid(snapshot, error)
            raise
        except CorruptEntry as error:
            if error.index and error.index <= await opened.call(
                lambda: opened.storage.last_pruned.index
            ):
                raise pruned_meanwhile() from error
            raise
