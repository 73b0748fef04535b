"""IDENT: whose a store is, who has it open, and whether it is the one that it was."""

from __future__ import annotations

import shutil
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import msgspec

from mosaik.errors import (
    ConfigError,
    CorruptEntry,
    StorageError,
    StorageFormatTooNew,
    StorageMismatch,
)
from mosaik.storage import Store
from mosaik.storage.store import ownership
from mosaik.storage.store.format import metadata
from mosaik.storage.store.pool import SharedStore
from mosaik.storage.store.store import EngineStore
from mosaik.testing.storage.builders import make_entries, make_identity
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotApplicable, RuleViolation
from mosaik.testing.storage.rule import Guarantee, rule
from mosaik.testing.storage.rulebook.assertions import assert_entries, assert_raises, view_of
from mosaik.testing.storage.workload import LOG_NAMES

__all__: list[str] = []

#: Another node than the kit's own.
_OTHER_PEER: Final = b"x" * 32


def _require_files(context: RuleContext, directory: Path, what: str) -> None:
    if not context.backend.files(directory):
        raise NotApplicable(f"the store keeps no files here that could be {what}")


@rule(
    "IDENT-01",
    "While a process has the store open another one gets StorageLocked, at once, and disturbs nothing.",
    Guarantee.KILL_SAFE,
)
def one_opener(context: RuleContext) -> None:
    log, expected = context.open_log(), make_entries(5)
    log.append(expected)
    url, directory = context.backend.url(context.directory), str(context.directory)
    reply = context.start_worker().request("open", url, directory)
    if not reply.startswith("refused StorageLocked"):
        raise RuleViolation(f"a process has the store open, and another one was told: {reply}")
    more = make_entries(2, log.last_id)
    log.append(more)
    assert_entries(log, [*expected, *more], "after another process asked for it")
    context.close()
    worker = context.start_worker()
    worker.call("open", url, directory)  # now it is free …
    worker.kill()
    context.start_worker().call("open", url, directory)  # … and again when its holder has died


@rule(
    "IDENT-02",
    "A store belongs to the node that made it; another one gets StorageMismatch.",
    Guarantee.KILL_SAFE,
)
def one_owner(context: RuleContext) -> None:
    context.open_log()
    context.close()
    with assert_raises(StorageMismatch, "opening another node's store"):
        context.open(peer=_OTHER_PEER).log(make_identity(peer=_OTHER_PEER))


@rule("IDENT-03", "A log is not opened for another node than the one that opened the store.")
def own_logs(context: RuleContext) -> None:
    store = context.open()
    with assert_raises(StorageMismatch, "opening a log for another node"):
        store.log(make_identity(peer=_OTHER_PEER))
    if store.logs():
        raise RuleViolation(f"a log was refused, and yet made: {store.logs()}")


@rule(
    "IDENT-04",
    "The log of a key is not opened under other parameters; the error names the one that differs.",
)
def same_parameters(context: RuleContext) -> None:
    store = context.open()
    created = make_identity("a", machine="counter", pace="0.5")
    store.log(created).append(make_entries(3))
    changed = msgspec.structs.replace(
        created, group=b"n" * 32, parts={"machine": "counter", "pace": "0.25"}
    )
    with assert_raises(StorageMismatch, "opening a key's log under other parameters"):
        store.log(changed)
    try:
        store.log(changed)
    except StorageMismatch as error:
        if error.part != "pace" or "0.5" not in str(error) or "0.25" not in str(error):
            raise RuleViolation(f"pace was 0.5 and is 0.25, and the error says: {error}") from error
    if store.logs() != [created]:
        raise RuleViolation(f"a log was refused, and the store now names {store.logs()}")


@rule("IDENT-05", "The log of a group is not opened under another key.")
def same_key(context: RuleContext) -> None:
    store = context.open()
    created = make_identity("a")
    store.log(created).append(make_entries(3))
    with assert_raises(StorageMismatch, "opening a group's log under another key"):
        store.log(msgspec.structs.replace(created, key=b"x" * 32))


@rule(
    "IDENT-06",
    "The files of another node's store in place of its own are refused, not served.",
    Guarantee.KILL_SAFE,
)
def swapped(context: RuleContext) -> None:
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
    with assert_raises(StorageMismatch, "opening a store in whose place another node's files lie"):
        context.open_log()


@rule(
    "IDENT-07",
    "An older copy of the data under the newer mark of what was acknowledged is refused: nothing "
    "acknowledged disappears.",
    Guarantee.CORRUPTION_DETECTING,
)
def restored(context: RuleContext) -> None:
    """A copy that is older as a whole looks like a store that was never newer; peers find that out."""
    log = context.make_filled_log(10)
    context.close()
    _require_files(context, context.directory, "restored")
    backup = context.make_directory("kept")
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
        raise NotApplicable("the store keeps no watermark apart from its data")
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
            f"it should be refused with CorruptEntry, and was with: {error!r}"
        ) from error
    if view_of(log).entries != tuple(expected):
        raise RuleViolation(
            f"40 entries were acknowledged; of an older copy it serves {view_of(log)}"
        )


@rule(
    "IDENT-08",
    "A store that a newer mosaik wrote is refused, and left as it is.",
    Guarantee.KILL_SAFE,
)
def newer_format(context: RuleContext) -> None:
    with _patched(metadata, "FORMAT", metadata.FORMAT + 1):
        store = context.open()
        if not isinstance(_innermost(store), EngineStore):
            raise NotApplicable("the store keeps its records in a way of its own")
        store.log(make_identity()).append(make_entries(3))
        context.close()
    with assert_raises(StorageFormatTooNew, "opening a store of a newer format"):
        context.open_log()
    with _patched(metadata, "FORMAT", metadata.FORMAT + 1):
        assert_entries(
            context.open_log(),
            make_entries(3),
            "refused by an older mosaik, and opened by a newer one,",
        )


@rule(
    "IDENT-09",
    "With sync=os, after the machine has restarted under an open store its logs are empty under new ids: "
    "nobody votes who may have forgotten.",
    Guarantee.KILL_SAFE,
)
def restarted(context: RuleContext) -> None:
    directory = context.make_fast_directory("boot")
    url = context.backend.url(directory, "sync=os")
    try:
        context.backend.open(directory, query="sync=os").close()
    except ConfigError as error:
        raise NotApplicable(f"the store has no such option: {error}") from error
    _require_files(context, directory, "lost with the machine's memory")
    worker = context.start_worker()
    worker.call("open", url, str(directory))
    worker.run(context.seed, 1, 6)
    observed = worker.read(context.seed, 6, url, directory)
    worker.kill()
    with _patched(ownership, "boot_id", lambda: b"another boot ..."):
        store = context.backend.open(directory, query="sync=os")
        logs = [store.log(make_identity(name)) for name in LOG_NAMES]
        for log, store_id in zip(logs, observed.store_ids, strict=True):
            assert_entries(log, [], "after the machine restarted")
            if log.hard_state.store.hex() == store_id:
                raise RuleViolation(
                    "after the machine restarted an unsynced log has kept its store id"
                )
        store.close()


@contextmanager
def _patched(where: object, name: str, value: object) -> Generator[None]:
    before = getattr(where, name)
    setattr(where, name, value)
    try:
        yield
    finally:
        setattr(where, name, before)


def _innermost(store: Store) -> Store:
    return store.shared if isinstance(store, SharedStore) else store
