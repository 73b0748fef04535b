"""Assertions on the contents and behaviour of a log, shared by the rules."""

from collections.abc import Sequence
from typing import Any

from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import LogId
from mosaik.storage import GroupLog
from mosaik.testing.storage.errors import RuleViolation
from mosaik.testing.storage.workload import LogView, read_view

ORIGIN = LogId()


def term_starts_of(expected: Sequence[Entry[Any]]) -> list[tuple[int, int]]:
    """Return the first index and the term of each stretch of consecutive entries with the same term."""
    starts: list[tuple[int, int]] = []
    for entry in expected:
        if not starts or starts[-1][1] != entry.term:
            starts.append((entry.index, entry.term))
    return starts


def assert_equal(observed: object, expected: object, what: str) -> None:
    """Assert that two values are equal. `what` precedes the observed one in the failure message."""
    if observed != expected:
        raise RuleViolation(f"{what} {observed}, expected {expected}")


def assert_entries(
    log: GroupLog[Any], expected: Sequence[Entry[Any]], when: str, last_pruned: LogId = ORIGIN
) -> None:
    """Assert that every accessor of a log reports these entries. `when` starts the failure message."""
    view = read_view(log)
    if (view.last_pruned, [e.sealed for e in view.entries]) != (
        last_pruned,
        [e.sealed for e in expected],
    ):
        wanted = LogView(view.term, view.voted_for, last_pruned, tuple(expected))
        raise RuleViolation(f"{when}: expected the log to hold {wanted}, observed {view}")
    if list(log.term_starts) != (starts := term_starts_of(expected)):
        raise RuleViolation(f"{when}: expected term_starts {starts}, observed {log.term_starts}")
    around = {
        last_pruned.index: last_pruned.term,
        last_pruned.index - 1: None,
        view.last_id.index + 1: None,
    }
    for index, term in {**around, 0: 0}.items():
        if log.term_at(index) != term and index >= 0:
            raise RuleViolation(
                f"{when}: expected term_at({index}) to return {term}, observed {log.term_at(index)}"
            )
    for index in (0, last_pruned.index, view.last_id.index + 1):
        if log.get(index) is not None:
            raise RuleViolation(f"{when}: get({index}) returned an entry, expected None")
