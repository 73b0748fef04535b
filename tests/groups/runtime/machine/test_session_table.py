"""The session table: caching, acknowledgement, expiry and eviction."""

from __future__ import annotations

import msgspec
import pytest

from mosaik.groups.runtime.machine.session_table import (
    MAX_RESULTS,
    MAX_SESSIONS,
    SESSION_MS,
    UNKNOWN_SESSION,
    CachedResult,
    ResultDiscarded,
    SessionTable,
)
from mosaik.primitives.session_header import SessionHeader, SessionOp


def header(session: int, number: int, first_unanswered: int = 0) -> SessionHeader:
    return SessionHeader(SessionOp.COMMAND, session, number, first_unanswered)


@pytest.fixture
def table() -> SessionTable:
    made = SessionTable()
    made.open(1, 1000)
    return made


def test_table_caches_result_until_client_acknowledges_it(table: SessionTable) -> None:
    assert table.find(header(1, 1), 1000) is None
    table.store(header(1, 1), CachedResult(5, "five"))
    assert table.find(header(1, 1), 1000) == CachedResult(5, "five")
    assert table.find(header(1, 2, first_unanswered=2), 1000) is None
    assert table.find(header(1, 1), 1000) == ResultDiscarded(first_unanswered=2), (
        "not applied again"
    )


def test_table_keeps_session_state_when_opened_again(table: SessionTable) -> None:
    """The client retries the opening if its outcome was unknown."""
    table.store(header(1, 1), CachedResult(5, "five"))
    table.open(1, 1000)
    assert table.find(header(1, 1), 1000) == CachedResult(5, "five")
    assert len(table) == 1


def test_first_unanswered_never_decreases(table: SessionTable) -> None:
    """Entries of one session may overtake each other."""
    assert table.find(header(1, 7, first_unanswered=5), 1000) is None
    assert table.find(header(1, 4, first_unanswered=1), 1000) == ResultDiscarded(first_unanswered=5)


def test_session_expires_by_log_time(table: SessionTable) -> None:
    assert table.find(header(1, 1), 1000 + SESSION_MS) is None, "used just in time"
    assert table.find(header(1, 2), 1000 + 2 * SESSION_MS) is None
    assert table.find(header(1, 3), 1001 + 3 * SESSION_MS) is UNKNOWN_SESSION
    assert len(table) == 0


def test_table_reads_no_clock(table: SessionTable, monkeypatch: pytest.MonkeyPatch) -> None:
    def forbidden() -> float:
        raise AssertionError("the table is a function of the log")

    for clock in ("time", "time_ns", "monotonic", "monotonic_ns", "perf_counter"):
        monkeypatch.setattr(f"time.{clock}", forbidden)
    table.open(2, 2000)
    assert table.find(header(2, 1), 3000) is None
    table.store(header(2, 1), CachedResult(3, None))


def test_table_evicts_least_recently_used_session(table: SessionTable) -> None:
    for index in range(2, MAX_SESSIONS + 1):
        table.open(index, 1000)
    assert table.find(header(1, 1), 1001) is None, "now the most recently used"
    table.open(MAX_SESSIONS + 1, 1002)
    assert len(table) == MAX_SESSIONS
    assert table.find(header(2, 1), 1003) is UNKNOWN_SESSION
    assert table.find(header(1, 2), 1003) is None


def test_table_discards_lowest_result_at_limit(table: SessionTable) -> None:
    for number in range(1, MAX_RESULTS + 1):
        assert table.find(header(1, number), 1000) is None
        table.store(header(1, number), CachedResult(number, None))
    assert table.find(header(1, 5), 1000) == CachedResult(5, None)
    assert table.find(header(1, MAX_RESULTS + 1), 1000) is None
    table.store(header(1, MAX_RESULTS + 1), CachedResult(MAX_RESULTS + 1, None))
    assert table.find(header(1, 1), 1000) == ResultDiscarded(first_unanswered=2), (
        "not applied again"
    )
    for number in (2, MAX_RESULTS + 1):
        assert table.find(header(1, number), 1000) == CachedResult(number, None)


def test_cached_result_is_isolated_from_mutation(table: SessionTable) -> None:
    """The machine and the callers may mutate a result afterwards."""
    answer = ["tea"]
    table.store(header(1, 1), CachedResult(5, answer))
    answer.append("milk")
    for _ in range(2):
        found = table.find(header(1, 1), 1000)
        assert found == CachedResult(5, ["tea"])
        assert isinstance(found, CachedResult)
        found.result.append("sugar")


class Order(msgspec.Struct, frozen=True):
    items: list[str]


def test_mutable_part_of_a_frozen_result_is_isolated_too(table: SessionTable) -> None:
    order = Order(["tea"])
    table.store(header(1, 1), CachedResult(5, order))
    order.items.append("milk")
    assert table.find(header(1, 1), 1000) == CachedResult(5, Order(["tea"]))


def test_command_of_closed_or_unknown_session_is_not_applied(table: SessionTable) -> None:
    table.close(1)
    assert table.find(header(1, 1), 1000) is UNKNOWN_SESSION
    table.close(1)
    assert table.find(header(99, 1), 1000) is UNKNOWN_SESSION
