"""Planted bugs in the handling of the hard state."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from mosaik.primitives.hard_state import HardState
from mosaik.storage import Change
from mosaik.storage.store import batch as planning
from mosaik.storage.store.batch import _Draft
from mosaik.storage.store.format.metadata import LogRecord, RecordCodec
from mosaik.storage.store.store import EngineStore

from .bug import Original, forgiven, found_by

__all__: list[str] = []

REPLACE = (_Draft, "replace")


@found_by("HARD-01", "HardState", REPLACE)
def a_quarantine_never_ends(of: Original, draft: _Draft, new: HardState, **named: Any) -> None:
    of(draft, replace(new, quarantine=draft.hard_state.quarantine or new.quarantine), **named)


@found_by("HARD-02", "after other batches", (_Draft, "truncate"))
def a_truncation_forgets_the_vote(of: Original, draft: _Draft, at: int) -> None:
    of(draft, at)
    draft.hard_state = replace(draft.hard_state, voted_for=None)


def _anyway(draft: _Draft, new: HardState) -> None:
    draft.hard_state = new
    draft.record_is_current = False


forgiven("HARD-03", "a batch with a second vote", REPLACE, "a second vote", _anyway)
forgiven("HARD-03", "a batch with a vote taken back", REPLACE, ": None after", _anyway)
forgiven("HARD-04", "a batch with an earlier term", REPLACE, "the term goes back", _anyway)
forgiven("HARD-04", "a batch with an earlier life", REPLACE, "incarnation goes back", _anyway)
forgiven(
    "HARD-04",
    "a batch with a new life over old entries",
    REPLACE,
    "a new incarnation begins",
    _anyway,
)
forgiven(
    "HARD-04", "a batch with a second history in a life", REPLACE, "is bound to cluster", _anyway
)
forgiven("HARD-04", "a batch with no store id", REPLACE, "has no store id", _anyway)
forgiven(
    "HARD-05", "a batch with a new store id over old entries", REPLACE, "a new incarnation", _anyway
)


@found_by("HARD-03", "it has voted already", REPLACE)
def the_same_vote_again_is_refused(
    of: Original, draft: _Draft, new: HardState, **named: Any
) -> None:
    old = draft.hard_state
    if old.voted_for is not None and (new.term, new.voted_for) == (old.term, old.voted_for):
        raise planning._BatchError("it has voted already")
    of(draft, new, **named)


@found_by("HARD-05", "the term goes back", (planning, "_check_incarnation"))
def terms_go_on_in_a_new_life(of: Original, old: HardState, new: HardState) -> None:
    of(old, new)
    if new.term < old.term:
        raise planning._BatchError("the term goes back")


@found_by("HARD-06", "after reopening read back", (RecordCodec, "encode"))
def floors_are_not_kept(of: Original, codec: Any, record: Any) -> Any:
    if isinstance(record, LogRecord):
        record = replace(record, hard_state=replace(record.hard_state, acked_positions=()))
    return of(codec, record)


@found_by("HARD-06", "has a different store id", (EngineStore, "transact"))
def a_log_is_made_with_its_first_batch(
    of: Original, store: EngineStore, engine: Any, changes: Sequence[Change]
) -> None:
    if changes[0].segments or not changes[0].meta:
        of(store, engine, changes)
