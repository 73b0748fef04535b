"""The damaged entries of closed stores, put back from one another.

Replicas that run do so themselves (`mosaik.groups.runtime.log.repair_fetch`), each when it meets its damage. What is left of a
group without a majority has no leader, and then nobody reads the older entries, nor meets what is wrong with
them. Here all of them are read. An entry is known by its place: its checksum stands in the one after it, or
in the watermark (`mosaik.storage.store.repair`). So nothing is put into a log that was not in it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from typing import Final, NamedTuple

from mosaik.admin.copy import ProgressCallback, index_reporter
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

#: Bytes that are read of another log for one gap, at most.
_LONGEST: Final = 256 * 1024 * 1024


class RepairResult(NamedTuple):
    """What became of one log.

    Attributes:
        url: of its store, without a password.
        group: whose log it is.
        entries: how many were damaged and are there again.
        left: what is still wrong with it.
    """

    url: str
    group: bytes
    repaired: int
    remaining: Sequence[Finding]


def repair_stores(urls: Iterable[str], report: ProgressCallback) -> list[RepairResult]:
    """Puts back into each store's logs what is damaged there and can be read in another one.

    Args:
        urls: of the stores; their nodes are stopped.
        report: is called with the number of entries that were read since the last call.

    Raises:
        CorruptEntry: one of them cannot even be opened.
        StorageLocked, StorageUnavailable, ConfigError: as `open_offline`.
    """
    logs: list[_Log] = []
    lost: list[RepairResult] = []
    with ExitStack() as stack:
        for url in urls:
            shown, engine = (
                StorageURL.parse(url).text(),
                as_engine_store(stack.enter_context(open_offline(url))),
            )
            for group, found in survey_logs(engine):
                if isinstance(found, CorruptEntry):
                    lost.append(RepairResult(shown, group, 0, [Finding(0, 0, found.reason)]))
                else:
                    logs.append(_Log(shown, engine, found, report))
        # What one gets back it may lend in turn.
        while sum(log.borrow(logs) for log in logs):
            pass
        for log in logs:
            log.trust()
        return [*lost, *(log.outcome for log in logs)]


class _Log:
    def __init__(
        self, url: str, engine: EngineStore, identity: LogIdentity, report: ProgressCallback
    ) -> None:
        self._url, self._engine, self._report = url, engine, report
        self._identity, self._group = identity, bytes(identity.group)
        self._left = self._read()
        self._damaged = _count(self._left)

    @property
    def outcome(self) -> RepairResult:
        return RepairResult(self._url, self._group, self._damaged - _count(self._left), self._left)

    def borrow(self, logs: Iterable[_Log]) -> bool:
        """Whether less is damaged now."""
        others = [log for log in logs if log is not self and log._group == self._group]
        gaps = [finding.first for finding in self._left if finding.first and not finding.suspect]
        if not sum(any(self._fill(gap, other) for other in others) for gap in gaps):
            return False
        damaged, self._left = _count(self._left), self._read()
        # What has lost a truncation, too, holds entries that are none that were acknowledged, and others may.
        return _count(self._left) < damaged

    def trust(self) -> None:
        """Has the log count again as a whole, if its node went on without what is there now."""
        if clear_faulty(self._engine, self._group):
            self._left = self._read()

    def _read(self) -> list[Finding]:
        look = inspect_log(self._engine, self._group)
        return [*scan_inspected_log(look, index_reporter(look.log.last_pruned.index, self._report))]

    def _fill(self, gap: int, other: _Log) -> bool:
        first = self._engine.first_corrupt(self._identity, gap)
        limit = SEGMENT_SIZE
        while limit <= _LONGEST:
            lent = other._engine.read_for_repair(other._identity, first, limit)
            if self._engine.repair(self._identity, lent):
                return True
            if sum(len(entry.sealed) for entry in lent) < limit:
                break  # that is all it has
            limit *= 2
        return False


def _count(findings: Iterable[Finding]) -> int:
    return sum(each.last - each.first + 1 for each in findings if each.first and not each.suspect)
