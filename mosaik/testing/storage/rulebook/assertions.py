"""What a log shows, held against what it should hold."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import contextmanager
from typing import Any

from mosaik.errors import InvalidBatch
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import LogId, WriteBatch
from mosaik.storage import GroupLog
from mosaik.testing.storage.errors import RuleViolation
from mosaik.testing.storage.workload import InconsistentLog, LogView, read_view

__all__ = [
    "assert_entries",
    "assert_raises",
    "assert_rejected",
    "last_id_of",
    "term_starts_of",
    "view_of",
]

ORIGIN = LogId()


def last_id_of(run: Sequence[Entry[Any]], otherwise: LogId = ORIGIN) -> LogId:
    """Where a log ends whose last entries these are."""
    return LogId(run[-1].term, run[-1].index, run[-1].checksum) if run else otherwise


def term_starts_of(expected: Sequence[Entry[Any]]) -> list[tuple[int, int]]:
    """The first index and the term of each run of equal terms."""
    starts: list[tuple[int, int]] = []
    for entry in expected:
        if not starts or starts[-1][1] != entry.term:
            starts.append((entry.index, entry.term))
    return starts


def view_of(log: GroupLog[Any]) -> LogView:
    """All that a log shows.

    Raises:
        Broken: it contradicts itself.
    """
    try:
        return read_view(log)
    except InconsistentLog as error:
        raise RuleViolation(str(error)) from error


def assert_entries(
    log: GroupLog[Any], expected: Sequence[Entry[Any]], when: str, last_pruned: LogId = ORIGIN
) -> None:
    """The log holds these entries after this anchor, and says so in every way it can be asked.

    Raises:
        Broken: it does not.
    """
    view = view_of(log)
    if (view.last_pruned, [e.sealed for e in view.entries]) != (
        last_pruned,
        [e.sealed for e in expected],
    ):
        wanted = LogView(view.term, view.voted_for, last_pruned, tuple(expected))
        raise RuleViolation(f"{when} the log should hold {wanted}, and shows {view}")
    if list(log.term_starts) != term_starts_of(expected):
        raise RuleViolation(
            f"{when} the terms begin at {term_starts_of(expected)}, and it says {log.term_starts}"
        )
    around = {
        last_pruned.index: last_pruned.term,
        last_pruned.index - 1: None,
        view.tail.index + 1: None,
    }
    for index, term in {**around, 0: 0}.items():
        if log.term_at(index) != term and index >= 0:
            raise RuleViolation(f"{when} term_at({index}) is {log.term_at(index)} and not {term}")
    for index in (0, last_pruned.index, view.tail.index + 1):
        if log.get(index) is not None:
            raise RuleViolation(f"{when} get({index}) gives an entry, where there is none")


@contextmanager
def assert_raises(kind: type[Exception], what: str) -> Generator[None]:
    """Something that has to raise an error of this type, and no other."""
    try:
        yield
    except kind:
        return
    except Exception as error:  # any other error is what the rule looks for
        raise RuleViolation(
            f"{what} should raise {kind.__name__}, and raised {type(error).__name__}: {error}"
        ) from error
    raise RuleViolation(f"{what} should raise {kind.__name__}, and was done")


def assert_rejected(log: GroupLog[Any], batch: WriteBatch[Any], what: str) -> None:
    """A batch that does not fit, and leaves the log as it was.

    Raises:
        Broken: it was taken, or left something behind.
    """
    before = (view_of(log), log.hard_state)
    with assert_raises(InvalidBatch, f"a batch with {what}"):
        log.write(batch)
    if (view_of(log), log.hard_state) != before:
        raise RuleViolation(f"a batch with {what} was refused, and yet changed the log")
