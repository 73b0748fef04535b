"""Planted bugs in commits of several batches and in stores with several logs."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from mosaik.errors import InvalidBatch
from mosaik.primitives.hard_state import HardState, WriteBatch
from mosaik.storage import Change, LogIdentity
from mosaik.storage.backends.memory import MemoryEngine
from mosaik.storage.store import store as store_module
from mosaik.storage.store.state import LogSlot
from mosaik.storage.store.store import EngineStore

from .bug import Original, found_by

__all__: list[str] = []

Batches = Sequence[tuple[Any, WriteBatch[Any]]]
COMMIT = (EngineStore, "commit")
RETIRE = (EngineStore, "delete_log")


@found_by("BATCH-01", "after a batch that prunes its own entries", COMMIT)
def pruning_comes_first(of: Original, store: EngineStore, batches: Batches) -> None:
    for log, batch in batches:
        prune = None if batch.prune_to is None else min(batch.prune_to, log.last_id.index)
        of(store, [(log, WriteBatch(prune_to=prune))])
        of(store, [(log, replace(batch, prune_to=None))])


@found_by("BATCH-02", "but changed a log", COMMIT)
@found_by("BATCH-03", "two batches for one log", COMMIT)
def batches_are_committed_one_by_one(of: Original, store: EngineStore, batches: Batches) -> None:
    for batch in batches:
        of(store, [batch])


@found_by("BATCH-03", "another store's log", (EngineStore, "_slot_of"))
def any_log_is_taken(_: Original, _store: EngineStore, log: Any) -> LogSlot:
    slot: LogSlot = log.slot
    return slot


@found_by("BATCH-04", "there is nothing to write", COMMIT)
def an_empty_batch_is_refused(of: Original, store: EngineStore, batches: Batches) -> None:
    if any(batch.is_empty for _, batch in batches):
        raise InvalidBatch("there is nothing to write")
    of(store, batches)


@found_by("GROUP-01", "it is missing", (MemoryEngine, "commit"))
def a_cut_goes_through_all_logs(
    of: Original, engine: MemoryEngine, changes: Sequence[Change]
) -> None:
    cuts = [each.delete_from for each in changes if each.delete_from is not None]
    of(engine, [Change(log=log, delete_from=at) for log in engine.logs() for at in cuts])
    of(engine, changes)


@found_by("GROUP-01", "changed the term of another log", (EngineStore, "_apply"))
def terms_are_the_stores(of: Original, store: EngineStore, *given: Any) -> None:
    of(store, *given)
    slots = store._slots.values()
    term = max(slot.state.hard_state.term for slot in slots)
    for slot in slots:
        slot.state = replace(slot.state, hard_state=replace(slot.state.hard_state, term=term))


@found_by("GROUP-02", "but logs() returns", (store_module, "plain_identity"))
@found_by("GROUP-04", "after reopening, logs() returns", (store_module, "plain_identity"))
def parts_are_forgotten(of: Original, asked: LogIdentity) -> Any:
    return replace(of(asked), components={})


@found_by("GROUP-03", "an append to a deleted log", RETIRE)
def a_retired_log_goes_on(*_: object) -> None:
    """Do nothing."""


def _retire(store: EngineStore, slot: LogSlot, *changes: Change) -> None:
    assert store._engine is not None
    store.transact(store._engine, list(changes))
    slot.deleted = True
    del store._slots[slot.identity.group]


@found_by("GROUP-03", "was deleted, logs() returns", RETIRE)
def a_retired_log_keeps_its_record(_: Original, store: EngineStore, slot: LogSlot) -> None:
    _retire(store, slot, Change(log=slot.identity.group, drop=True))


@found_by("GROUP-03", "it is missing", RETIRE)
def the_neighbours_are_emptied(_: Original, store: EngineStore, slot: LogSlot) -> None:
    emptied = [Change(log=key, drop=True) for key in store._slots]
    _retire(store, slot, *emptied, Change(log=slot.identity.group, meta=b""))


@found_by("GROUP-03", "the same store id", (store_module, "new_log_record"))
def a_retired_log_comes_back_as_itself(of: Original, asked: LogIdentity, store: bytes) -> Any:
    return replace(of(asked, store), hard_state=HardState(store=asked.group[:16]))
