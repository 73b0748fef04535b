"""Read every entry of a stopped node's logs, past corrupt ones, to verify or to print them."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from mosaik.admin.node_store import node_store_url
from mosaik.admin.progress import ProgressTracker, index_reporter, no_progress
from mosaik.admin.snapshots import SnapshotFiles
from mosaik.encoding.digest import short
from mosaik.errors import CorruptEntry
from mosaik.primitives.entry import Entry
from mosaik.storage.framework.maintenance import inspect_log, scan_inspected_log, survey_logs
from mosaik.storage.framework.pool import Store
from mosaik.storage.framework.store import EngineStore
from mosaik.storage.framework.verify import Finding, read_past_corruption
from mosaik.storage.offline import open_offline
from mosaik.storage.url import StorageURL

_QUARANTINED: Final = (
    "the log is quarantined: `mosaik log copy` or `restore` did not finish, or the disk was rolled back. "
    "A node on this log does not vote or replicate; keep the original store or backup"
)


class LogFindings(msgspec.Struct, frozen=True):
    """The result of verifying one log. ``snapshot`` is the last index of the checked snapshot, or 0."""

    group: str
    entries: int
    findings: tuple[Finding, ...]
    snapshot: int = 0


class StoreFindings(msgspec.Struct, frozen=True):
    """The result of verifying a store. ``corruption`` says why it could not be opened, or is empty."""

    url: str
    ok: bool
    logs: tuple[LogFindings, ...] = ()
    corruption: str = ""


def verify_store(
    url: str,
    *,
    data_dir: Path | None = None,
    snapshots: str | None = None,
    progress: ProgressTracker = no_progress,
) -> StoreFindings:
    """Check all entries and snapshots of a stopped node's logs, and return the findings for each log.

    Corruption is reported in the result, and not raised.
    """
    redacted = str(StorageURL.parse(url))
    try:
        with open_offline(node_store_url(url, data_dir), data_dir=data_dir) as opened:
            store = opened.shared
            files = SnapshotFiles(url, data_dir, snapshots, store.keys)
            logs = [
                LogFindings(group.hex(), 0, (Finding(0, 0, identity.reason),))
                if isinstance(identity, CorruptEntry)
                else _verify_log(store, group, files, progress)
                for group, identity in survey_logs(store)
            ]
    except CorruptEntry as error:
        return StoreFindings(redacted, False, corruption=str(error))
    return StoreFindings(redacted, not any(log.findings for log in logs), tuple(logs))


def _verify_log(
    store: EngineStore, group: bytes, files: SnapshotFiles, progress: ProgressTracker
) -> LogFindings:
    inspected = inspect_log(store, group)
    start = inspected.log.last_pruned.index
    total = max(inspected.log.last_id.index, inspected.mark.index) - start
    with progress(f"verifying {short(group)}", total) as advance:
        findings = tuple(scan_inspected_log(inspected, index_reporter(start, advance)))
    if inspected.log.hard_state.quarantine:
        findings = (Finding(0, 0, _QUARANTINED), *findings)
    if problem := files.check(inspected.log):
        findings = (*findings, Finding(0, 0, problem))
    ref = inspected.log.snapshot
    return LogFindings(group.hex(), total, findings, ref.last_included.index if ref else 0)


class PrunedRange(NamedTuple):
    """The first and last index of pruned entries, and the name of the log's snapshot, if it has one."""

    first: int
    last: int
    snapshot: str | None

    def __str__(self) -> str:
        replacement = f"snapshot {self.snapshot} replaces them" if self.snapshot else "no snapshot"
        return f"entries {self.first} to {self.last} are pruned; {replacement}"


def dump_log(
    store: Store, group: bytes, first: int | None = None, last: int | None = None
) -> Iterator[Entry[Any] | Finding | PrunedRange]:
    """Yield a log's entries in order, with a `Finding` in place of those that are corrupt or missing.

    If the range begins with pruned entries, a `PrunedRange` comes first.
    """
    inspected = inspect_log(store.shared, group)
    log, watermark = inspected.log, inspected.mark.index
    start = max(first or 1, log.last_pruned.index + 1)
    end = log.last_id.index if last is None else min(last, log.last_id.index)
    pruned = log.last_pruned.index if last is None else min(last, log.last_pruned.index)
    if (first or 1) <= pruned:
        yield PrunedRange(first or 1, pruned, log.snapshot.name if log.snapshot else None)
    for item in read_past_corruption(log, start, end):
        if isinstance(item, Finding):
            yield item
        else:
            yield from item
    first_missing = max(start, log.last_id.index + 1)
    acknowledged = watermark if last is None else min(last, watermark)
    if inspected.error is not None:
        yield Finding(0, 0, f"cannot read the end of the log: {inspected.error.reason}")
    elif first_missing <= acknowledged:
        yield Finding(first_missing, acknowledged, "acknowledged, but missing or corrupt")
    if inspected.loss:
        yield Finding(0, 0, inspected.loss)
