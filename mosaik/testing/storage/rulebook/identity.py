"""IDENT rules: locking, ownership and identity of a store and its logs."""

from __future__ import annotations

import shutil
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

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
from mosaik.testing.storage.rulebook.assertions import assert_entries, assert_raises, view_of

#: A peer id other than the kit's.
_OTHER_PEER: Final = b"x" * 32


def _require_files(context: RuleContext, directory: Path, what: str) -> None:
    if not context.backend.files(directory):
        raise NotApplicable(f"the store has no local files that could be {what}")


@rule(
    "IDENT-01",
    (
        "While one process has a store open, opening it from another process raises "
        "`StorageLocked` immediately and has no effect. Closing the store or killing the "
        "process releases the lock."
    ),
    Guarantee.KILL_SAFE,
)
def one_opener(context: RuleContext) -> None:
    log, expected = context.open_log(), make_entries(5)
    log.append(expected)
    url, directory = context.backend.url(context.directory), str(context.directory)
    reply = context.start_worker().request("open", url, directory)
    if not reply.startswith("refused StorageLocked"):
        raise RuleViolation(
            "a second process opened a store that was in use: expected StorageLocked, "
            f"observed {reply}"
        )
    more = make_entries(2, log.last_id)
    log.append(more)
    assert_entries(log, [*expected, *more], "after another process tried to open the store")
    context.close()
    worker = context.start_worker()
    worker.call("open", url, directory)  # Closing the store releases the lock.
    worker.kill()
    context.start_worker().call("open", url, directory)  # So does the death of the process.


@rule(
    "IDENT-02",
    (
        "A store belongs to the node that created it. Opening it as another node raises "
        "`StorageMismatch`."
    ),
    Guarantee.KILL_SAFE,
)
def one_owner(context: RuleContext) -> None:
    context.open_log()
    context.close()
    with assert_raises(StorageMismatch, "opening another node's store"):
        context.open(peer=_OTHER_PEER).log(make_identity(peer=_OTHER_PEER))


@rule(
    "IDENT-03",
    "Opening a log for a node other than the one that opened the store raises `StorageMismatch`.",
)
def own_logs(context: RuleContext) -> None:
    store = context.open()
    with assert_raises(StorageMismatch, "opening a log for another node"):
        store.log(make_identity(peer=_OTHER_PEER))
    if store.logs():
        raise RuleViolation(f"opening a log failed, but created it: {store.logs()}")


@rule(
    "IDENT-04",
    (
        "Opening the log of a group key and machine with different group id components raises "
        "`StorageMismatch`, which names the component that differs."
    ),
)
def same_parameters(context: RuleContext) -> None:
    store = context.open()
    created = make_identity("a", machine="counter", pace="0.5")
    store.log(created).append(make_entries(3))
    changed = msgspec.structs.replace(
        created, group=b"n" * 32, components={"machine": "counter", "pace": "0.25"}
    )
    with assert_raises(StorageMismatch, "opening a key's log with different components"):
        store.log(changed)
    try:
        store.log(changed)
    except StorageMismatch as error:
        if error.part != "pace" or "0.5" not in str(error) or "0.25" not in str(error):
            raise RuleViolation(
                f"the component pace changed from 0.5 to 0.25, but the error says: {error}"
            ) from error
    if store.logs() != [created]:
        raise RuleViolation(f"opening a log failed, but logs() now returns {store.logs()}")


@rule("IDENT-05", "Opening the log of a group with a different group key raises `StorageMismatch`.")
def same_key(context: RuleContext) -> None:
    store = context.open()
    created = make_identity("a")
    store.log(created).append(make_entries(3))
    with assert_raises(StorageMismatch, "opening a group's log with a different key"):
        store.log(msgspec.structs.replace(created, key=b"x" * 32))


@rule(
    "IDENT-06",
    (
        "If a store's files are replaced with those of another node's store, opening it "
        "raises `StorageMismatch`."
    ),
    Guarantee.KILL_SAFE,
)
def swapped_files(context: RuleContext) -> None:
    context.make_filled_log(10)
    context.close()
    _require_files(context, context.directory, "exchanged")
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


@rule(
    "IDENT-07",
    (
        "If the data files are replaced with an older copy and the watermark is kept, "
        "opening the log raises `CorruptEntry`. Acknowledged entries never disappear "
        "silently."
    ),
    Guarantee.CORRUPTION_DETECTING,
)
def stale_copy(context: RuleContext) -> None:
    """Only a partial rollback can be detected locally. Peers detect a rollback of the whole store."""
    log = context.make_filled_log(10)
    context.close()
    _require_files(context, context.directory, "restored")
    backup = context.make_directory("backup")
    shutil.copytree(context.directory, backup, dirs_exist_ok=True)
    log = context.open_log()
    for _ in range(3):
        log.append(make_entries(10, log.last_id))
    expected = [*view_of(log).entries]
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
    if view_of(log).entries != tuple(expected):
        raise RuleViolation(
            f"40 entries were acknowledged, but a stale copy was served: {view_of(log)}"
        )


@rule(
    "IDENT-08",
    "Opening a store of a newer format raises `StorageMismatch` and does not modify it.",
    Guarantee.KILL_SAFE,
)
def newer_format(context: RuleContext) -> None:
    with _patched(metadata, "FORMAT", metadata.FORMAT + 1):
        store = context.open()
        store.log(make_identity()).append(make_entries(3))
        context.close()
    with assert_raises(StorageMismatch, "opening a store of a newer format"):
        context.open_log()
    with _patched(metadata, "FORMAT", metadata.FORMAT + 1):
        assert_entries(
            context.open_log(),
            make_entries(3),
            "after an older version refused to open the store",
        )


@contextmanager
def _patched(where: object, name: str, value: object) -> Generator[None]:
    before = getattr(where, name)
    setattr(where, name, value)
    try:
        yield
    finally:
        setattr(where, name, before)
