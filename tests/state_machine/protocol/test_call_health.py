"""`CallHealth`: when a method is reported, and when no longer."""

from mosaik.state_machine.protocol.call_health import (
    MAX_REPORTS,
    REPORT_SECONDS,
    CallHealth,
    CallReport,
)

HOUR = 3600.0


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


def test_method_is_reported_from_its_third_call_over_half_until_ten_minutes_later() -> None:
    health = CallHealth(clock := Clock())
    for used in 0.9, 0.5, 0.1, 0.6:
        health.on_use("query", "total", "time", used)
    assert not health.reports()
    health.on_use("query", "total", "time", 0.7)
    clock.now += REPORT_SECONDS - 1
    assert health.reports() == (
        CallReport(kind="query", method="total", count=3, limit="time", used=0.7),
    )
    clock.now += 1
    assert not health.reports()


def test_nightly_calls_add_up_but_weekly_ones_do_not() -> None:
    health = CallHealth(clock := Clock())
    for day in range(22):
        clock.now = day * 24 * HOUR
        health.on_use("command", "nightly", "time", 0.6)
        if day % 7 == 0:
            health.on_use("command", "weekly", "time", 0.6)
    assert [each.method for each in health.reports()] == ["nightly"]


def test_rare_failures_add_up_only_without_a_success_between_them() -> None:
    health = CallHealth(clock := Clock())
    for _ in range(3):
        clock.now += HOUR
        health.on_success("command", "mostly_works")
        health.on_failure("command", "mostly_works", KeyError())
        health.on_failure("command", "never_works", KeyError())
    assert [each.method for each in health.reports()] == ["never_works"]


def test_frequent_failures_are_reported_despite_successes() -> None:
    health = CallHealth(Clock())
    for _ in range(3):
        health.on_failure("command", "buy", KeyError("tea"))
        health.on_success("command", "buy")
    assert health.reports() == (
        CallReport(kind="command", method="buy", count=3, error="KeyError"),
    )


def test_counts_and_reports_are_bounded_and_keep_the_worst() -> None:
    health = CallHealth(Clock())
    for number in range(1000):
        for _ in range(3):
            health.on_failure("query", f"{number:0200}", KeyError())
            health.on_use("query", str(number), "time", 0.6 + number / 10_000)
    reports = health.reports()
    assert (len(health.failures), len(reports)) == (256, 2 * MAX_REPORTS)
    assert (len(reports[0].method), reports[MAX_REPORTS].method) == (100, "999")
