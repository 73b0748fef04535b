"""IDENT rules: locking, ownership and identity of a store and its logs."""

from __future__ import annotations

import shutil
from typing import Final
from unittest.mock import patch

import msgspec

from mosaik.errors import (
    CorruptEntry,
    StorageError,
    StorageMismatch,
)
from mosaik.storage.store.format import metadata
from mosaik.testing.storage.builders import make_entries, make_identity
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotApplicable, RuleViolation
from mosaik.testing.storage.rule import Guarantee, rule
from mosaik.testing.storage.rulebook.assertions import assert_entries, assert_equal, assert_raises
from mosaik.testing.storage.workload import read_view

#: A peer id other than the kit's.
_OTHER_PEER: Final = b"x" * 32


@rule("IDENT-01", Guarantee.KILL_SAFE)
def one_opener(context: RuleContext) -> None:
    """While one process has a store open, opening it from another process raises `StorageLocked`
    immediately and has no effect. Closing the store or killing the process releases the lock.
    """
    log, expected = context.open_log(), make_entries(5)
    log.append(expected)
    reply = context.start_worker().try_open(context.directory)
    if not reply.startswith("refused StorageLocked"):
        raise RuleViolation(
            "a second process opened a store that was in use: expected StorageLocked, "
            f"observed {reply}"
        )
    more = make_entries(2, log.last_id)
    log.append(more)
    assert_entries(log, [*expected, *more], "after another process tried to open the store")
    context.close()
    context.open_in_worker(context.directory).kill()  # Closing the store releases the lock.
    context.open_in_worker(context.directory)  # So does the death of the process.


@rule("IDENT-02", Guarantee.KILL_SAFE)
def one_owner(context: RuleContext) -> None:
    """A store belongs to the node that created it. Opening it as another node raises
    `StorageMismatch`.
    """
    context.open_log()
    context.close()
    with assert_raises(StorageMismatch, "opening another node's store"):
        context.open(peer=_OTHER_PEER).log(make_identity(peer=_OTHER_PEER))


@rule("IDENT-03")
def own_logs(context: RuleContext) -> None:
    """Opening a log for a node other than the one that opened the store raises `StorageMismatch`."""
    store = context.open()
    with assert_raises(StorageMismatch, "opening a log for another node"):
        store.log(make_identity(peer=_OTHER_PEER))
    if store.logs():
        raise RuleViolation(f"opening a log failed, but created it: {store.logs()}")


@rule("IDENT-04")
def same_parameters(context: RuleContext) -> None:
    """Opening the log of a group key and machine with different group id components raises
    `StorageMismatch`, which names the component that differs.
    """
    store = context.open()
    created = make_identity("a", machine="counter", pace="0.5")
    store.log(created).append(make_entries(3))
    changed = msgspec.structs.replace(
        created, group=b"n" * 32, components={"machine": "counter", "pace": "0.25"}
    )
    with assert_raises(StorageMismatch, "opening a key's log with different components") as raised:
        store.log(changed)
    error = raised[0]
    if error.part != "pace" or "0.5" not in str(error) or "0.25" not in str(error):
        raise RuleViolation(
            f"the component pace changed from 0.5 to 0.25, but the error says: {error}"
        )
    assert_equal(store.logs(), [created], "opening a log failed, but logs() now returns")


@rule("IDENT-05")
def same_key(context: RuleContext) -> None:
    """Opening the log of a group with a different group key raises `StorageMismatch`."""
    store = context.open()
    created = make_identity("a")
    store.log(created).append(make_entries(3))
    with assert_raises(StorageMismatch, "opening a group's log with a different key"):
        store.log(msgspec.structs.replace(created, key=b"x" * 32))


@rule("IDENT-06", Guarantee.KILL_SAFE)
def swapped_files(context: RuleContext) -> None:
    """If a store's files are replaced with those of another node's store, opening it raises
    `StorageMismatch`.
    """
    context.make_filled_log(10)
    context.close()
    context.require_files(context.directory)
    foreign = context.make_directory("foreign")
    store = context.open(foreign, peer=_OTHER_PEER)
    store.log(make_identity(peer=_OTHER_PEER)).append(make_entries(10, tag="foreign"))
    context.close()
    shutil.rmtree(context.directory)
    foreign.rename(context.directory)
    foreign.mkdir()
    with assert_raises(
        StorageMismatch, "opening a store that was replaced with another node's files"
    ):
        context.open_log()


@rule("IDENT-07", Guarantee.CORRUPTION_DETECTING)
def stale_copy(context: RuleContext) -> None:
    """If the data files are replaced with an older copy and the watermark is kept, opening the log
    raises `CorruptEntry`. Acknowledged entries never disappear silently.
    """
    # Only a partial rollback can be detected locally. Peers detect a rollback of the whole store.
    log = context.make_filled_log(10)
    context.close()
    context.require_files(context.directory)
    backup = context.make_directory("backup")
    shutil.copytree(context.directory, backup, dirs_exist_ok=True)
    log = context.open_log()
    for _ in range(3):
        log.append(make_entries(10, log.last_id))
    expected = [*read_view(log).entries]
    context.close()
    watermarks = [
        path for path in context.backend.files(context.directory) if "watermark" in path.name
    ]
    if not watermarks:
        raise NotApplicable("the store has no separate watermark file")
    for path in context.backend.files(context.directory):
        if path not in watermarks:
            path.unlink()
    for path in context.backend.files(backup):
        if "watermark" not in path.name:
            shutil.copy2(path, context.directory / path.relative_to(backup))
    try:
        log = context.open_log()
    except CorruptEntry:
        return
    except StorageError as error:
        raise RuleViolation(
            f"opening a stale copy should raise CorruptEntry, but raised {error!r}"
        ) from error
    if read_view(log).entries != tuple(expected):
        raise RuleViolation(
            f"40 entries were acknowledged, but a stale copy was served: {read_view(log)}"
        )


@rule("IDENT-08", Guarantee.KILL_SAFE)
def newer_format(context: RuleContext) -> None:
    """Opening a store of a newer format raises `StorageMismatch` and does not modify it."""
    with patch.object(metadata, "FORMAT", metadata.FORMAT + 1):
        store = context.open()
        store.log(make_identity()).append(make_entries(3))
        context.close()
    with assert_raises(StorageMismatch, "opening a store of a newer format"):
        context.open_log()
    with patch.object(metadata, "FORMAT", metadata.FORMAT + 1):
        assert_entries(
            context.open_log(),
            make_entries(3),
            "after an older version refused to open the store",
        )
