"""Repair corrupt entries in the stores of stopped nodes, using the copies in the other stores.

A running replica repairs a corrupt entry itself when it reads one, by fetching it from a peer. But
a group that has lost its quorum has no leader, so older entries are never read and their corruption
goes unnoticed. This module reads every entry.

A replacement is accepted only if it has the expected checksum, which the next entry or the
watermark records (see `mosaik.storage.framework.repair`). So a repair never puts an entry into a log
that was not there before.

The other stores may have pruned an entry. A snapshot that covers it serves instead: the log takes the
snapshot and is pruned up to it. A missing or corrupt snapshot is also replaced with a snapshot from another
store. In both cases the log must hold the snapshot's last entry, whose checksum proves that they share all
earlier entries.
"""

from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress
from functools import cached_property
from typing import Final, NamedTuple

from mosaik.admin.progress import ProgressCallback, index_reporter
from mosaik.admin.snapshots import has_entry, search_snapshots
from mosaik.errors import CorruptEntry
from mosaik.primitives.hard_state import SnapshotRef
from mosaik.storage.contract import LogIdentity
from mosaik.storage.engine import SEGMENT_SIZE
from mosaik.storage.framework.maintenance import (
    clear_faulty,
    inspect_log,
    record_snapshot,
    scan_inspected_log,
    survey_logs,
)
from mosaik.storage.framework.store import EngineStore
from mosaik.storage.framework.verify import Finding
from mosaik.storage.offline import open_offline
from mosaik.storage.url import StorageURL

#: The maximum number of bytes read from another log to repair one corrupt range.
_MAX_READ: Final = 256 * 1024 * 1024


class RepairResult(NamedTuple):
    """The result of repairing one log.

    ``repaired`` is the number of corrupt entries that were replaced, and ``remaining`` has the problems that
    are left. ``snapshot`` is the last index of the snapshot that was used for the repair, or 0.
    """

    url: str
    group: bytes
    repaired: int
    remaining: Sequence[Finding]
    snapshot: int = 0


def repair_stores(
    urls: Iterable[str], report: ProgressCallback, snapshots: Sequence[str] = ()
) -> list[RepairResult]:
    """Replace each corrupt entry in these stores with an intact copy from another of them.

    Returns one result for each log in each store. The snapshot stores at the URLs ``snapshots`` are
    searched besides the stores' data directories.
    """
    logs: list[_LogRepair] = []
    unreadable: list[RepairResult] = []
    with ExitStack() as stack:
        for url in urls:
            engine = stack.enter_context(open_offline(url)).shared
            display_url = StorageURL.parse(url).text()
            for group, identity in survey_logs(engine):
                if isinstance(identity, CorruptEntry):
                    unreadable.append(
                        RepairResult(display_url, group, 0, [Finding(0, 0, identity.reason)])
                    )
                else:
                    logs.append(_LogRepair(url, engine, identity, report, snapshots))
        # Repeat, because entries that were just repaired in one log may help another.
        while sum(log.repair_from(logs) for log in logs):
            pass
        for log in logs:
            log.clear_faulty_mark()
            log.repair_with_snapshot(logs)
        return [*unreadable, *(log.result for log in logs)]


class _LogRepair:
    def __init__(
        self,
        url: str,
        engine: EngineStore,
        identity: LogIdentity,
        report: ProgressCallback,
        snapshots: Sequence[str],
    ) -> None:
        self._url, self._engine, self._report = StorageURL.parse(url).text(), engine, report
        self._identity, self._group = identity, bytes(identity.group)
        self._remaining = self._scan()
        self._corrupt_before = _count(self._remaining)
        log = inspect_log(engine, self._group).log
        self._files = search_snapshots(url, snapshots, log, engine.keys)
        self._snapshot_problem = self._files.check(log)
        self._taken = 0
        self._is_fenced = bool(log.hard_state.fenced)

    @property
    def result(self) -> RepairResult:
        remaining = [*self._remaining]
        if self._snapshot_problem:
            remaining.append(Finding(0, 0, self._snapshot_problem))
        repaired = self._corrupt_before - _count(remaining)
        return RepairResult(self._url, self._group, repaired, remaining, self._taken)

    def repair_from(self, logs: Iterable[_LogRepair]) -> bool:
        """Replace corrupt entries with copies from the group's other logs. Return True if fewer remain."""
        others = [log for log in logs if log is not self and log._group == self._group]
        gaps = [
            finding.first for finding in self._remaining if finding.first and not finding.suspect
        ]
        if not sum(any(self._repair_range(gap, other) for other in others) for gap in gaps):
            return False
        before, self._remaining = _count(self._remaining), self._scan()
        # A successful write is not enough. A log that also lost a truncation holds entries that
        # were never acknowledged, and others may too, so the loop could otherwise continue forever.
        return _count(self._remaining) < before

    def clear_faulty_mark(self) -> None:
        """Remove the node's record that this log awaits repair, if the entries are intact again."""
        if clear_faulty(self._engine, self._group):
            self._remaining = self._scan()

    def repair_with_snapshot(self, logs: Iterable[_LogRepair]) -> None:
        """Give the log the newest snapshot, from any of the stores, that matches its entries.

        This is done only if the snapshot covers corrupt entries, or if the log's own snapshot is unusable.
        """
        if not self._files.is_located or not (self._snapshot_problem or _count(self._remaining)):
            return
        inspected = inspect_log(self._engine, self._group)
        log = inspected.log
        if inspected.error or (inspected.loss and not inspected.repair_end):
            return  # The log has lost more than a snapshot can replace.
        _ = [*scan_inspected_log(inspected)]  # This makes the entries after a corrupt one readable.
        offers = [
            (ref, other)
            for other in logs
            if other._group == self._group and (other is self or not other._is_fenced)
            for ref in other._snapshots
            if ref.metadata.cluster_id == log.hard_state.cluster_id
            and (ref == log.snapshot or has_entry(log, ref.last_included))
        ]
        if not offers:
            return
        ref, owner = max(offers, key=lambda each: (each[0].last_included.index, each[1] is self))
        index = ref.last_included.index
        covers = any(0 < finding.first <= index for finding in self._remaining)
        is_older = log.snapshot is not None and index < log.snapshot.last_included.index
        if not (self._snapshot_problem or (covers and not is_older)):
            return
        if inspected.repair_end and not covers:
            return  # The log ends at its faulty mark, and a snapshot must not lie beyond the end.
        if owner is not self:
            ref = self._files.fetch(self._identity, owner._files, owner._identity, ref)
        with suppress(CorruptEntry):  # Later entries are corrupt too, and stay in the result.
            record_snapshot(self._engine, self._group, ref, prune=covers)
            self._snapshot_problem, self._taken, self._remaining = "", index, self._scan()
        self.clear_faulty_mark()

    @cached_property
    def _snapshots(self) -> list[SnapshotRef]:
        return self._files.list_valid(self._identity)

    def _scan(self) -> list[Finding]:
        inspected = inspect_log(self._engine, self._group)
        return [
            *scan_inspected_log(
                inspected, index_reporter(inspected.log.last_pruned.index, self._report)
            )
        ]

    def _repair_range(self, gap: int, other: _LogRepair) -> bool:
        first = self._engine.repairs.first_corrupt(self._identity, gap)
        limit = SEGMENT_SIZE
        while limit <= _MAX_READ:
            entries = other._engine.repairs.read_for_repair(other._identity, first, limit)
            if self._engine.repairs.repair(self._identity, entries):
                return True
            if sum(len(entry.sealed) for entry in entries) < limit:
                break  # the other log has no more
            limit *= 2
        return False


def _count(findings: Iterable[Finding]) -> int:
    return sum(each.last - each.first + 1 for each in findings if each.first and not each.suspect)
