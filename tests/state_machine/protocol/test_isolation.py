"""A machine sees neither its caller's context nor that of an earlier command."""

import decimal
from contextvars import ContextVar
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from mosaik import CommandFailed, Consistency, Digest, Machine, command, query
from mosaik.machines import ApplyContext, KeyValue, StateMachine
from mosaik.machines.key_value import Get
from mosaik.testing import MachineHarness
from tests.replica.snapshots.sole_voter import running

UNIT = ContextVar("unit", default="kg")


def third() -> str:
    """Return a text that depends on the context, and then change the context."""
    text = f"{Decimal(1) / 3} {UNIT.get()}"
    decimal.getcontext().prec = 1
    UNIT.set("oz")
    return text


class Shares(Machine, name="shares"):
    shares: tuple[str, ...] = ()

    @command
    def split(self) -> None:
        self.shares += (third(),)

    @command
    def fail(self) -> None:
        raise ValueError

    @query
    def distinct(self) -> set[str]:
        return {*self.shares, third()}


async def test_commands_replays_and_queries_run_in_context_of_join(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with decimal.localcontext(prec=2):
        monkeypatch.setattr(decimal.DefaultContext, "prec", 4)
        async with running(tmp_path, Shares()) as group:
            monkeypatch.undo()
            UNIT.set("lb")
            await group.execute_many([Shares.split()] * 3)
            assert await group.query(Shares.distinct(), Consistency.WEAK) == {"0.3333 kg"}
            with pytest.raises(CommandFailed):
                await group.execute(Shares.fail())
            assert await group.query(Shares.distinct()) == {"0.3333 kg"}
        assert third() == "0.33 lb"


class Thirds(StateMachine[int, None, str]):
    command_type, query_type, result_type = int, type(None), str

    def signature(self) -> Digest:
        return Digest("thirds")

    def reset(self) -> None:
        pass

    def apply(self, command: int, context: ApplyContext) -> str:
        decimal.DefaultContext.prec = command
        return third()

    def query(self, query: None) -> str:
        return ""


async def test_each_command_of_a_batch_runs_in_context_of_join_even_if_one_changes_the_default(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(decimal.DefaultContext, "prec", 4)
    async with running(tmp_path, Thirds()) as group:
        assert (await group.execute_many(range(5, 25))).results == ["0.3333 kg"] * 20


def test_harness_isolates_like_group() -> None:
    harness = MachineHarness(Shares)
    with decimal.localcontext(prec=2):
        harness.execute(Shares.split())
        assert harness.query(Shares.distinct()) == {f"0.{'3' * 28} kg"}


async def test_join_warns_of_decimal_settings_that_commands_ignore(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with decimal.localcontext(rounding=decimal.ROUND_HALF_UP):
        async with running(tmp_path, Shares()):
            assert "Shares ignores the rounding of decimal.getcontext()" in caplog.text


async def test_query_of_key_value_subclass_is_isolated(tmp_path: Path) -> None:
    class Precision(KeyValue):
        def query(self, query: Any) -> int:
            return decimal.getcontext().prec

    async with running(tmp_path, Precision()) as group:
        with decimal.localcontext(prec=2):
            found: object = await group.query(Get("any"), Consistency.WEAK)
        assert found == 28
