"""Verification of a whole log: checksums, the chain between entries, and terms.

`verify` raises at the first corrupt entry, which is all that a node needs to know. `scan_entries`
continues past each one, because an operator who must choose a remedy needs to see all of them.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

import msgspec

from mosaik.errors import CorruptEntry, StorageUnavailable
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import LogId
from mosaik.primitives.run import runs_of
from mosaik.storage.framework.log import GroupLog
from mosaik.storage.framework.state import log_id_of

#: Bytes to read at a time.
_CHUNK_SIZE: Final = 1 << 20
_MISSING: Final = "it is missing"
_BROKEN_CHAIN: Final = "it does not continue the entry before it"

#: Called periodically with the index reached.
type _Report = Callable[[int], None]


class Finding(msgspec.Struct, frozen=True):
    """A problem that a scan of a log has found: consecutive entries that are corrupt for the same reason.

    ``first`` and ``last`` are 0 if the finding is not about entries. ``suspect`` is True if the entries
    follow the last one that is known to be acknowledged, so that they may be a write torn by a crash.
    """

    first: int
    last: int
    reason: str
    suspect: bool = False

    def __str__(self) -> str:
        if not self.first:
            return self.reason
        if self.first == self.last:
            return f"entry {self.first}: {self.reason}"
        return f"entries {self.first} to {self.last}: {self.reason}"


def verify(log: GroupLog[Any], url: str, report: _Report | None = None) -> None:
    """Read every entry of a log, and raise `CorruptEntry` for the first corrupt one; see `Store.verify`."""
    previous = log.last_pruned
    index, end = previous.index + 1, log.last_id
    while index <= end.index:
        entries = log.get_range(index, end.index, limit=_CHUNK_SIZE)
        if not entries or entries[0].index != index:
            raise CorruptEntry(index, _MISSING, url=url)
        if not _continues(entries[0], previous):
            raise CorruptEntry(index, _BROKEN_CHAIN, url=url)
        for finding in _check_entries(log, entries, end.index):
            raise CorruptEntry(finding.first, finding.reason, url=url)
        previous = log_id_of(entries[-1])
        index = previous.index + 1
        if report is not None:
            report(previous.index)
    if previous != end:
        raise CorruptEntry(end.index, "the log does not end as its state says", url=url)


def suspect_finding(first: int, last: int) -> Finding:
    """Return the finding for corrupt entries at the end of a log that may never have been acknowledged."""
    reason = "corrupt beyond what was certainly acknowledged: a torn write, or a media error"
    return Finding(first, last, reason, suspect=True)


def scan_entries(
    log: GroupLog[Any], last: int, last_known_term: int, report: _Report | None
) -> Iterator[Finding]:
    """Read a log up to the index ``last``, and yield a `Finding` for each range of corrupt entries.

    The entries' terms are compared with the log's metadata only up to the index ``last_known_term``.
    """
    return _merge_adjacent(_scan(log, last, last_known_term, report))


def _scan(
    log: GroupLog[Any], last: int, last_known_term: int, report: _Report | None
) -> Iterator[Finding]:
    # The entry that the next one must continue. It is unknown after a corrupt entry.
    previous: LogId | None = log.last_pruned
    for run in read_past_corruption(log, log.last_pruned.index + 1, last):
        if isinstance(run, Finding):
            yield run
            reached, previous = run.last, None
        else:
            if previous is not None and not _continues(run[0], previous):
                yield Finding(run[0].index, run[0].index, _BROKEN_CHAIN)
            yield from _check_entries(log, run, last_known_term)
            reached, previous = run[-1].index, log_id_of(run[-1])
        if report is not None:
            report(reached)


def read_past_corruption(
    log: GroupLog[Any], first: int, last: int
) -> Iterator[Sequence[Entry[Any]] | Finding]:
    """Yield a range of entries in chunks of about a megabyte, and a `Finding` for each unreadable entry."""
    while first <= last:
        run = _read_run(log, first, last)
        yield run
        first = (run.last if isinstance(run, Finding) else run[-1].index) + 1


def _read_run(log: GroupLog[Any], first: int, last: int) -> Sequence[Entry[Any]] | Finding:
    """Return valid entries that start at ``first``, or the finding for that entry."""
    try:
        entries = log.get_range(first, last, limit=_CHUNK_SIZE)
    except CorruptEntry as error:
        if first < error.index <= last:
            return _read_run(log, first, error.index - 1)
        return _attribute_error(log, first, last, error)
    except StorageUnavailable as error:
        return _attribute_error(log, first, last, error)
    if not entries or entries[0].index != first:
        return Finding(first, first, _MISSING)
    return entries


def _attribute_error(
    log: GroupLog[Any], first: int, last: int, error: CorruptEntry | StorageUnavailable
) -> Sequence[Entry[Any]] | Finding:
    """After a read has failed with ``error``, find out whether the entry ``first`` was the cause.

    Return the `Finding` for that entry if so, and otherwise a sequence with the entry itself.
    """
    if isinstance(error, CorruptEntry) and error.index == first:
        return Finding(first, first, error.reason)
    if last > first:
        # The error names another entry or none, as the engine or a corrupt segment head may. Retry alone.
        return _read_run(log, first, first)
    if isinstance(error, CorruptEntry) and error.index:
        missing = error.reason == _MISSING  # Only the first of several missing entries is named.
        reason = _MISSING if missing else "it cannot be reached because of corruption before it"
        return Finding(first, first, reason)
    reason = error.reason if isinstance(error, CorruptEntry) else str(error)
    return Finding(first, first, f"it cannot be read: {reason}")


def _merge_adjacent(findings: Iterator[Finding]) -> Iterator[Finding]:
    run: Finding | None = None
    for finding in findings:
        if run is not None and finding.first == run.last + 1 and finding.reason == run.reason:
            run = Finding(run.first, finding.last, run.reason)
            continue
        if run is not None:
            yield run
        run = finding
    if run is not None:
        yield run


def _continues(entry: Entry[Any], previous: LogId) -> bool:
    return entry.previous == previous.checksum and entry.term >= previous.term


def _check_entries(
    log: GroupLog[Any], entries: Sequence[Entry[Any]], last: int
) -> Iterator[Finding]:
    """Yield a `Finding` for each entry that fails its own checksum, or up to ``last`` has the wrong term.

    A normal read checks only one CRC for each group of entries, which does not show that the entries were
    intact when the group was encoded.
    """
    runs = runs_of(entries)
    first, end = runs[0].first, runs[-1].last
    # Terms never decrease, so the two ends show whether the metadata has one term for all.
    only_term = (
        log.term_at(first) if end <= last and log.term_at(first) == log.term_at(end) else None
    )
    for run in runs:
        # The CRC of a lone entry is its own checksum. But at either end, the read may have cut it from a run.
        if run.first != run.last or run.first in (first, end):
            for index in run.mismatches():
                yield Finding(index, index, "its checksum does not match its content")
        if run.term == only_term:
            continue
        for index in range(run.first, min(run.last, last) + 1):
            if (term := log.term_at(index)) != run.term:
                yield Finding(
                    index, index, f"it has term {run.term}, the log's metadata says {term}"
                )
