"""A machine sees neither its caller's context nor that of an earlier command."""

import decimal
from contextvars import ContextVar
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from mosaik import CommandFailed, ConfigError, Consistency, Digest, Machine, command, query
from mosaik.errors import GroupTerminated
from mosaik.machines import ApplyContext, KeyValue, StateMachine
from mosaik.machines.key_value import Get
from mosaik.testing import MachineHarness, MemoryGroup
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


@pytest.mark.slow
async def test_commands_replays_and_queries_run_in_context_of_join(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(decimal.DefaultContext, "prec", 4)
    async with running(tmp_path, Shares()) as group:
        with decimal.localcontext(prec=2):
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


REFUSAL = r"would ignore the rounding='ROUND_HALF_UP' of decimal\.getcontext.*localcontext\("


@pytest.mark.parametrize(
    ("storage", "error"), [("memory", ConfigError), ("sqlite", GroupTerminated)]
)
@pytest.mark.parametrize("machine", [Shares, Thirds])
async def test_node_without_a_log_refuses_decimal_settings_that_commands_ignore(
    members, machine, storage, error
):
    member = await members.add(machine=machine, storage=storage)
    with decimal.localcontext(rounding=decimal.ROUND_HALF_UP):
        for _ in range(2):  # The first attempt must leave no log.
            with pytest.raises(error, match=REFUSAL):
                await member.start()
            await member.stop()
    await member.start()


@pytest.mark.parametrize("start", [MemoryGroup, MachineHarness])
def test_blocking_join_and_harness_refuse_decimal_settings_that_commands_ignore(start):
    context = decimal.localcontext(rounding=decimal.ROUND_HALF_UP)
    with context, pytest.raises(ConfigError, match=REFUSAL), start(Shares):
        pass


@pytest.mark.slow
async def test_node_with_a_log_starts_and_ignores_the_decimal_settings(members, caplog):
    member = await members.start(machine=Shares)
    await member.group.execute(Shares.split())
    with decimal.localcontext(prec=2):
        group = await member.restart()
        await group.execute(Shares.split())
        assert await group.query(Shares.distinct()) == {f"0.{'3' * 28} kg"}
    assert "Shares would ignore the prec=2" in caplog.text


async def test_query_of_key_value_subclass_is_isolated(tmp_path: Path) -> None:
    class Precision(KeyValue):
        def query(self, query: Any) -> int:
            return decimal.getcontext().prec

    async with running(tmp_path, Precision()) as group:
        with decimal.localcontext(prec=2):
            found: object = await group.query(Get("any"), Consistency.WEAK)
        assert found == 28
