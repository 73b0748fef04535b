"""Planted bugs in appending, reading, truncating and pruning entries."""

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from mosaik.errors import InvalidBatch
from mosaik.primitives.hard_state import HardState, LogId, WriteBatch
from mosaik.primitives.run import Run
from mosaik.storage import LogIdentity
from mosaik.storage.engine import SEGMENT_SIZE
from mosaik.storage.framework import batch as planning
from mosaik.storage.framework import commit as commit_module
from mosaik.storage.framework import open_logs
from mosaik.storage.framework.batch import _Draft
from mosaik.storage.framework.format.metadata import LogMetadata, MetadataCodec
from mosaik.storage.framework.format.segments import Segment
from mosaik.storage.framework.log import GroupLog
from mosaik.storage.framework.state import LogState
from mosaik.storage.framework.store import EngineStore

from .bug import Original, caught_by, missing_check

__all__: list[str] = []

GET_RANGE = (GroupLog, "get_range")
VALIDATE_ENTRIES = (planning, "_validate_runs")
METADATA = (MetadataCodec, "encode")


@caught_by("LOG-01", "expected 16 random bytes", (open_logs, "new_log_metadata"))
def store_ids_are_zeros(original: Original, *args: Any) -> Any:
    return replace(original(*args), hard_state=HardState(store=bytes(16)))


@caught_by("LOG-01", "the same store id", (open_logs, "new_log_metadata"))
def logs_share_a_store_id(original: Original, _: LogIdentity, store: bytes) -> Any:
    return replace(original(_, store), hard_state=HardState(store=store))


@caught_by("LOG-02", "returns the indexes [], but last_pruned is 0 and last_id is 1", GET_RANGE)
def last_entry_is_not_returned(original: Original, *args: Any, **kwargs: Any) -> Any:
    return original(*args, **kwargs)[:-1]


@caught_by("LOG-03", "get_range(1, 7)", GET_RANGE)
def range_end_is_exclusive(
    original: Original, log: GroupLog[Any], first: int, last: int, **kwargs: Any
) -> Any:
    return original(log, first, last - (last < log.last_id.index), **kwargs)


@caught_by("LOG-03", "get_range(0, 99)", GET_RANGE)
def range_start_is_not_clamped(
    original: Original, log: GroupLog[Any], first: int, last: int, **kwargs: Any
) -> Any:
    return original(log, first, last, **kwargs) if first > log.last_pruned.index else []


@caught_by("LOG-04", "with limit=0 the pages end at entry 0", GET_RANGE)
def page_may_be_empty(original: Original, *args: Any, limit: int | None = None) -> Any:
    return original(*args, limit=limit) if limit != 0 else []


@caught_by("LOG-04", "a page of 1 entries", GET_RANGE)
def page_has_only_one_entry(original: Original, *args: Any, limit: int | None = None) -> Any:
    return original(*args, limit=limit and 1)


@caught_by("LOG-05", "it is missing", (planning, "pack"))
def large_segments_are_dropped(original: Original, *runs: Any, **how: bool) -> list[Segment]:
    return [row for row in original(*runs, **how) if len(row.blob) <= SEGMENT_SIZE + 200]


@caught_by("LOG-05", "it is too large", (planning, "pack"))
def largest_entry_is_rejected(original: Original, runs: Sequence[Run], **how: bool) -> Any:
    if max(run.size for run in runs) > 1 << 20:
        raise planning._BatchError("it is too large")
    return original(runs, **how)


@caught_by("LOG-06", "expected term_starts", (planning, "starts_before"))
def truncated_terms_stay_in_the_table(_: Original, starts: Any, _index: int) -> Any:
    return starts


@caught_by("LOG-06", "expected term_starts", (planning, "starts_from"))
def pruned_terms_stay_in_the_table(_: Original, starts: Any, _index: int) -> Any:
    return starts


@caught_by("LOG-07", "after truncate(200)", (_Draft, "truncate"))
def truncation_keeps_entry_at_index(original: Original, draft: _Draft, at: int) -> None:
    original(draft, at + (at == draft.last_id.index))


@caught_by("LOG-08", "in a batch that truncates", (_Draft, "append"))
def append_after_truncation_is_rejected(
    original: Original, draft: _Draft, entries: Sequence[Any]
) -> None:
    if draft.cut is not None:
        raise planning._BatchError("entries in a batch that truncates")
    original(draft, entries)


@caught_by("LOG-09", "after prune_prefix(1)", (_Draft, "prune"))
def prune_removes_one_entry_too_many(original: Original, draft: _Draft, up_to: int) -> None:
    original(draft, up_to + bool(up_to))


@caught_by("LOG-09", "after pruning all entries", (_Draft, "prune"))
def pruning_everything_clears_last_id(original: Original, draft: _Draft, up_to: int) -> None:
    original(draft, up_to)
    if draft.last_pruned == draft.last_id:
        draft.last_pruned = draft.last_id = LogId()


@caught_by("LOG-10", "after reset_to(1099511627776)", (_Draft, "reset"))
def indices_have_32_bits(original: Original, draft: _Draft, last_pruned: LogId) -> None:
    original(draft, last_pruned._replace(index=last_pruned.index & 0xFFFFFFFF))


@caught_by("LOG-10", "after reset_to(100)", (_Draft, "reset"))
def reset_keeps_term_starts(original: Original, draft: _Draft, last_pruned: LogId) -> None:
    starts = draft.starts
    original(draft, last_pruned)
    draft.starts = starts


def _accept(runs: Sequence[Run], _: LogState) -> Any:
    return [(runs[0].first, runs[0].term)]


def _ignore(*_: object) -> None:
    """Ignore the request without raising."""


def _has_gap(runs: Sequence[Run], state: LogState) -> bool:
    return runs[0].first > state.last_id.index + 1


def _has_earlier_term(runs: Sequence[Run], state: LogState) -> bool:
    return runs[0].term < state.last_id.term


def _has_wrong_predecessor(runs: Sequence[Run], state: LogState) -> bool:
    first, last_id = runs[0], state.last_id
    return first.first == last_id.index + 1 and first.previous != last_id.checksum


def _has_zero_timestamp(runs: Sequence[Run], _: LogState) -> bool:
    return runs[0].time_ms == 0


def _always(*_: object) -> bool:
    return True


missing_check("LOG-11", "a gap", VALIDATE_ENTRIES, _has_gap, _accept)
missing_check("LOG-11", "an earlier term", VALIDATE_ENTRIES, _has_earlier_term, _accept)
missing_check(
    "LOG-11", "a wrong predecessor checksum", VALIDATE_ENTRIES, _has_wrong_predecessor, _accept
)
missing_check("LOG-11", "an earlier timestamp", VALIDATE_ENTRIES, _has_zero_timestamp, _accept)
missing_check("LOG-11", "a negative truncation index", (_Draft, "truncate"), _always, _ignore)
missing_check("LOG-11", "a negative prune index", (_Draft, "prune"), _always, _ignore)
missing_check("LOG-11", "a negative reset index", (_Draft, "reset"), _always, _ignore)


@caught_by("LOG-11", "a batch with a gap between its entries", VALIDATE_ENTRIES)
def only_the_first_entry_is_checked(
    original: Original, runs: Sequence[Run], state: LogState
) -> Any:
    original(runs[:1], state)
    return _accept(runs, state)


@caught_by("LOG-11", "but changed the log", (EngineStore, "commit"))
def invalid_batch_is_partly_written(
    original: Original, store: EngineStore, batches: Sequence[tuple[Any, WriteBatch[Any]]]
) -> None:
    try:
        original(store, batches)
    except InvalidBatch:
        original(store, [(log, WriteBatch(hard_state=batch.hard_state)) for log, batch in batches])
        raise


@caught_by("LOG-12", "snapshot-7", (commit_module, "plan_batch"))
def snapshot_is_never_replaced(
    original: Original, batch: WriteBatch[Any], state: Any, *args: Any, **kwargs: Any
) -> Any:
    newer = None if state.snapshot is not None else batch.snapshot
    return original(replace(batch, snapshot=newer), state, *args, **kwargs)


@caught_by("LOG-13", "after reopening once", METADATA)
def snapshot_is_not_stored(original: Original, codec: Any, metadata: Any) -> Any:
    return original(
        codec, replace(metadata, snapshot=None) if isinstance(metadata, LogMetadata) else metadata
    )


@caught_by("LOG-13", "has term 1, but term_at returns 4", METADATA)
def only_last_term_start_is_stored(original: Original, codec: Any, metadata: Any) -> Any:
    if isinstance(metadata, LogMetadata):
        metadata = replace(metadata, term_starts=metadata.term_starts[-1:])
    return original(codec, metadata)
