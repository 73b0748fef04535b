"""Planted bugs in the handling of the hard state."""

from collections.abc import Callable, Sequence
from typing import Any

from msgspec.structs import replace

from mosaik.primitives.hard_state import HardState
from mosaik.storage import Change
from mosaik.storage.framework import batch as planning
from mosaik.storage.framework.access import EngineAccess
from mosaik.storage.framework.batch import _Draft
from mosaik.storage.framework.format.metadata import LogMetadata, MetadataCodec

from .bug import Original, caught_by, missing_check

__all__: list[str] = []

REPLACE = (_Draft, "replace")


@caught_by("HARD-01", "HardState", REPLACE)
def quarantine_is_never_cleared(
    original: Original, draft: _Draft, new: HardState, **kwargs: Any
) -> None:
    original(
        draft, replace(new, quarantine=draft.hard_state.quarantine or new.quarantine), **kwargs
    )


@caught_by("HARD-02", "after other batches", (_Draft, "truncate"))
def truncation_clears_the_vote(original: Original, draft: _Draft, at: int) -> None:
    original(draft, at)
    draft.hard_state = replace(draft.hard_state, voted_for=None)


def _accept(draft: _Draft, new: HardState) -> None:
    draft.hard_state = new
    draft.record_is_current = False


_Condition = Callable[[HardState, HardState], bool]

#: Invalid hard states by rule and case, each as a condition on the old and the new hard state.
_INVALID: dict[tuple[str, str], _Condition] = {
    ("HARD-03", "a second vote"): lambda old, new: new.voted_for not in (None, old.voted_for),
    ("HARD-03", "a withdrawn vote"): lambda _, new: new.voted_for is None,
    ("HARD-04", "an earlier term"): lambda old, new: new.term < old.term,
    ("HARD-04", "an earlier incarnation"): lambda old, new: new.incarnation < old.incarnation,
    ("HARD-04", "a new incarnation over old entries"): (
        lambda old, new: new.incarnation > old.incarnation
    ),
    ("HARD-04", "a second cluster id in one incarnation"): (
        lambda old, new: new.cluster_id != old.cluster_id
    ),
    ("HARD-04", "no store id"): lambda _, new: not new.store,
    ("HARD-05", "a new store id over old entries"): lambda old, new: new.store != old.store,
}


def _on_draft(condition: _Condition) -> Callable[[_Draft, HardState], bool]:
    return lambda draft, new: condition(draft.hard_state, new)


for (_rule, _case), _condition in _INVALID.items():
    missing_check(_rule, _case, REPLACE, _on_draft(_condition), _accept)


@caught_by("HARD-03", "the vote was already cast", REPLACE)
def repeated_vote_is_rejected(
    original: Original, draft: _Draft, new: HardState, **kwargs: Any
) -> None:
    old = draft.hard_state
    if old.voted_for is not None and (new.term, new.voted_for) == (old.term, old.voted_for):
        raise planning._BatchError("the vote was already cast")
    original(draft, new, **kwargs)


@caught_by("HARD-05", "the term goes back", (planning, "_check_incarnation"))
def new_incarnation_cannot_lower_the_term(
    original: Original, old: HardState, new: HardState
) -> None:
    original(old, new)
    if new.term < old.term:
        raise planning._BatchError("the term goes back")


@caught_by("HARD-06", "after reopening read back", (MetadataCodec, "encode"))
def acked_positions_are_not_stored(original: Original, codec: Any, metadata: Any) -> Any:
    if isinstance(metadata, LogMetadata):
        metadata = replace(metadata, hard_state=replace(metadata.hard_state, acked_positions=()))
    return original(codec, metadata)


@caught_by("HARD-06", "has a different store id", (EngineAccess, "transact"))
def new_log_is_not_stored_until_first_batch(
    original: Original, access: EngineAccess, engine: Any, changes: Sequence[Change]
) -> None:
    if changes[0].segments or not changes[0].meta:
        original(access, engine, changes)
