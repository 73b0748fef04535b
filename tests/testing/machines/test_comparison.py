"""The test tools report state outside the rows and text that depends on views, but not randomness."""

import json
import os
import random
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import count
from typing import Any, Final
from uuid import UUID, uuid4

import pytest
from hypothesis.errors import Flaky

from mosaik import Local, Machine, command, query
from mosaik._system.forks import call_in_fork
from mosaik.testing import MachineHarness, check_machine
from mosaik.testing.machines import comparison, search
from tests.planting import replaces
from tests.platforms import needs_posix
from tests.testing.machines.reports import code_in, report_of

_ids: Final = count(1)
_calls: Final[list[str]] = []


@dataclass
class Order:
    id: int
    token: UUID
    at: datetime


class GlobalIds(Machine, name="orders"):
    orders: list[Order] = []

    @command
    def place(self) -> None:
        self.orders.append(Order(self.new_id(), uuid4(), datetime.now(UTC)))

    def new_id(self) -> int:
        return next(_ids)


class LocalIds(GlobalIds):
    last: Local[int] = 0

    def new_id(self) -> int:
        self.last += 1
        return self.last


class Harmless(GlobalIds):
    def new_id(self) -> int:
        _calls.append("a metric")
        return random.getrandbits(1)

    @query
    def toss(self) -> str:
        return random.choice("ab")


@pytest.mark.campaign
@needs_posix("fork")
@pytest.mark.parametrize("factory", [GlobalIds, LocalIds])
def test_check_finds_ids_from_outside_the_rows_among_random_values(factory: Any) -> None:
    report = report_of(factory, examples=5)
    assert "differs if the leader changes after step 1: the final value of orders" in report
    assert code_in(report).count("place()") == 2
    with pytest.raises(AssertionError, match="the leader changes"):
        exec(code_in(report), {})


def test_check_without_fork_still_finds_state_in_a_local(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "fork", raising=False)
    assert "the leader changes" in report_of(LocalIds, examples=5)


@needs_posix("fork")
def test_check_that_ran_no_sequence_does_not_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    new_run, errors = vars(search)["_Run"], [OSError("only once")]

    def failing_once(factory: Any) -> Any:
        if errors:
            raise errors.pop()
        return new_run(factory)

    monkeypatch.setattr(search, "_Run", failing_once)
    with pytest.raises(Flaky):
        check_machine(LocalIds, examples=5)


@pytest.mark.slow
def test_check_passes_random_values_and_a_global_that_affects_nothing() -> None:
    check_machine(Harmless, examples=4)


@pytest.mark.slow
@needs_posix("fork")
def test_ids_from_a_global_are_found_only_because_the_leader_changes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    run: Any = comparison.Comparison._run

    def never_changing(self: Any, steps: Any, change: int | None = None, **options: Any) -> Any:
        return run(self, steps, **options)

    steps = [GlobalIds.place()] * 2
    with monkeypatch.context() as patch:
        replaces(run, never_changing).plant(patch)
        check_machine(GlobalIds, examples=steps)
    assert "the leader changes" in report_of(GlobalIds, examples=steps)


@pytest.mark.slow_variants
@needs_posix("fork")
@pytest.mark.parametrize(
    ("function", "timeout", "message"),
    [(lambda: time.sleep(60), 0.01, "no result"), (lambda: 1 / 0, 60, "ZeroDivisionError")],
)
def test_fork_that_hangs_or_raises_is_an_error(function: Any, timeout: float, message: str) -> None:
    with pytest.raises(ChildProcessError, match=message):
        call_in_fork(function, timeout)


class Prices(Machine, name="prices"):
    prices: dict[str, int] = {"tea": 3}
    saved: str = ""
    reads: Local[int] = 0

    @command
    def save(self) -> None:
        self.saved = json.dumps(self.prices, default=list)

    @query
    def export(self, is_copied: bool) -> str:
        self.reads += 1
        return json.dumps(self.prices.copy() if is_copied else self.prices, default=list)


def test_harness_reports_a_query_whose_text_differs_with_real_dicts() -> None:
    prices = MachineHarness(Prices)
    assert prices.query(Prices.export(True)) == '{"tea": 3}'
    assert prices.machine.reads == 1
    with pytest.raises(AssertionError, match=r"""'\["tea"\]', but '{"tea": 3}'.*copy\(\)"""):
        prices.query(Prices.export(False))


def test_harness_passes_a_query_with_random_text() -> None:
    harness = MachineHarness(Harmless)
    assert {harness.query(Harmless.toss()) for _ in range(50)} == {"a", "b"}


@pytest.mark.slow
def test_check_reports_a_command_whose_text_differs_with_real_dicts() -> None:
    assert "real dicts: the final value of saved" in report_of(Prices, examples=[Prices.save()])
