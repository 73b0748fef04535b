"""Repair corrupt entries in the stores of stopped nodes, using the copies in the other stores.

A running replica repairs a corrupt entry itself when it reads one, by fetching it from a peer. But
a group that has lost its quorum has no leader, so older entries are never read and their corruption
goes unnoticed. This module reads every entry.

A replacement is accepted only if it has the expected checksum, which the next entry or the
watermark records (see `mosaik.storage.store.repair`). So a repair never puts an entry into a log
that was not there before.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from typing import Final, NamedTuple

from mosaik.admin.progress import ProgressCallback, index_reporter
from mosaik.errors import CorruptEntry
from mosaik.storage.contract import LogIdentity
from mosaik.storage.engine import SEGMENT_SIZE
from mosaik.storage.offline import as_engine_store, open_offline
from mosaik.storage.store.maintenance import (
    clear_faulty,
    inspect_log,
    scan_inspected_log,
    survey_logs,
)
from mosaik.storage.store.store import EngineStore
from mosaik.storage.store.verify import Finding
from mosaik.storage.url import StorageURL

__all__ = ["RepairResult", "repair_stores"]

#: The maximum number of bytes read from another log to repair one corrupt range.
_MAX_READ: Final = 256 * 1024 * 1024


class RepairResult(NamedTuple):
    """The result of repairing one log.

    Attributes:
        url: The URL of the log's store, without its password.
        group: The group id.
        repaired: The number of corrupt entries that were replaced.
        remaining: The corruption that could not be repaired.
    """

    url: str
    group: bytes
    repaired: int
    remaining: Sequence[Finding]


def repair_stores(urls: Iterable[str], report: ProgressCallback) -> list[RepairResult]:
    """Replace each corrupt entry in these stores with an intact copy from another of them.

    Args:
        urls: The stores. Their nodes must be stopped.
        report: Called with the number of entries read since the last call.

    Returns:
        One result for each log in each store.

    Raises:
        CorruptEntry: A store is too corrupt to be opened.
        StorageLocked: A node is running on a store.
        StorageUnavailable: A store does not exist or cannot be read.
        ConfigError: A URL is invalid, or its store does not support repair.
    """
    logs: list[_LogRepair] = []
    unreadable: list[RepairResult] = []
    with ExitStack() as stack:
        for url in urls:
            display_url, engine = (
                StorageURL.parse(url).text(),
                as_engine_store(stack.enter_context(open_offline(url))),
            )
            for group, identity in survey_logs(engine):
                if isinstance(identity, CorruptEntry):
                    unreadable.append(
                        RepairResult(display_url, group, 0, [Finding(0, 0, identity.reason)])
                    )
                else:
                    logs.append(_LogRepair(display_url, engine, identity, report))
        # Repeat, because entries that were just repaired in one log may help another.
        while sum(log.repair_from(logs) for log in logs):
            pass
        for log in logs:
            log.clear_faulty_mark()
        return [*unreadable, *(log.result for log in logs)]


class _LogRepair:
    def __init__(
        self, url: str, engine: EngineStore, identity: LogIdentity, report: ProgressCallback
    ) -> None:
        self._url, self._engine, self._report = url, engine, report
        self._identity, self._group = identity, bytes(identity.group)
        self._remaining = self._scan()
        self._corrupt_before = _count(self._remaining)

    @property
    def result(self) -> RepairResult:
        return RepairResult(
            self._url, self._group, self._corrupt_before - _count(self._remaining), self._remaining
        )

    def repair_from(self, logs: Iterable[_LogRepair]) -> bool:
        """Repair what the group's other logs can supply, and return whether less is corrupt now."""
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
        """Clear the log's faulty mark, if its node set one and the entries are intact again."""
        if clear_faulty(self._engine, self._group):
            self._remaining = self._scan()

    def _scan(self) -> list[Finding]:
        inspected = inspect_log(self._engine, self._group)
        return [
            *scan_inspected_log(
                inspected, index_reporter(inspected.log.last_pruned.index, self._report)
            )
        ]

    def _repair_range(self, gap: int, other: _LogRepair) -> bool:
        first = self._engine.first_corrupt(self._identity, gap)
        limit = SEGMENT_SIZE
        while limit <= _MAX_READ:
            entries = other._engine.read_for_repair(other._identity, first, limit)
            if self._engine.repair(self._identity, entries):
                return True
            if sum(len(entry.sealed) for entry in entries) < limit:
                break  # the other log has no more
            limit *= 2
        return False


def _count(findings: Iterable[Finding]) -> int:
    return sum(each.last - each.first + 1 for each in findings if each.first and not each.suspect)
