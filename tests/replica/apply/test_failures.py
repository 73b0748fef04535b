"""An exception fails the command of a `Machine`, and stops the replica of a `StateMachine`."""

import asyncio
import traceback
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar

import pytest

from mosaik import (
    ApplyError,
    BatchRejected,
    CommandFailed,
    Consistency,
    GroupTerminated,
    Machine,
    Rejected,
    command,
    query,
)
from mosaik.coordination import watch
from mosaik.machines import ApplyContext, Counter
from mosaik.testing import Cluster, assert_replicas_agree
from tests.replica.snapshots.sole_voter import ALONE, running
from tests.replica.troubles import problems_of
from tests.support.members import DISKLESS, Members, Settings
from tests.support.probes import counters_of, machine_host_of
from tests.waiting import turns, until


class Ledger(Machine, name="ledger"):
    """``divide(0)`` changes the state and raises, unless the class is fixed."""

    items: list[int] = []
    fallback: ClassVar[int] = 0

    @command
    def divide(self, by: int) -> int:
        self.items.append(by)
        self.emit("item", by)
        return 60 // (by or self.fallback)

    @command
    def later(self, by: int, key: str) -> None:
        self.schedule(Ledger.divide(by), after=0, key=key)

    @query
    def all(self) -> list[int]:
        return self.items


class Fixed(Ledger):
    fallback: ClassVar[int] = 1


class Brittle(Counter):
    """``Increment(13)`` changes the state and raises."""

    def apply(self, command: Any, context: ApplyContext) -> int:
        value = super().apply(command, context)
        if command.by == 13:
            raise LookupError("unlucky")
        return value


class Mended(Counter):
    def apply(self, command: Any, context: ApplyContext) -> int:
        if command.by == 13:
            raise Rejected("unlucky")
        return super().apply(command, context)


class Failing(Counter):
    def apply(self, command: Any, context: ApplyContext) -> int:
        raise CommandFailed("unlucky")


@dataclass
class Divisor:
    value: int
    least: ClassVar[int] = 0

    def __post_init__(self) -> None:
        if self.value < self.least:
            raise ValueError("too small")


class Awkward(Ledger):
    @command
    def divide_by(self, divisor: Divisor) -> int:
        return self.divide(divisor.value)

    @command
    def raise_unprintable(self) -> None:
        raise KeyError(10**5000)


async def fails(call: Any) -> None:
    with pytest.raises(CommandFailed, match=r"^ZeroDivisionError: .*division") as raised:
        await call
    assert ", in divide" in str(raised.value.__cause__)


async def stops(call: Any) -> ApplyError:
    with pytest.raises(GroupTerminated) as error:
        await call
    assert isinstance(error.value.__cause__, ApplyError)
    return error.value.__cause__


# -- one node ---------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_failed_commands_of_a_batch_leave_no_trace_even_after_restart_with_fixed_code(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with running(tmp_path, Ledger()) as group:
        with pytest.raises(BatchRejected) as error:
            await group.execute_many([Ledger.divide(by) for by in (1, 0, 2, 0, 0, 3)])
        failed = [isinstance(each, CommandFailed) or each for each in error.value.results]
        assert failed == [60, True, 30, True, True, 20]
        assert await group.query(Ledger.all()) == [1, 2, 3]
        assert counters_of(group).commands_failed == 3
    async with running(tmp_path, Fixed()) as group:
        assert await group.query(Ledger.all()) == [1, 2, 3]
        events = aiter(watch(group, "item", since=0))
        assert [(await anext(events)).value for _ in range(3)] == [1, 2, 3]
    assert sum(each.exc_info is not None for each in caplog.records) == 1  # one per kind and second


@pytest.mark.slow
async def test_failed_timer_is_reported_holds_back_no_other_and_fires_with_fixed_code(
    tmp_path: Path,
) -> None:
    async with running(tmp_path, Ledger()) as group:
        await group.execute_many([Ledger.later(0, "a"), Ledger.later(2, "b")])
        assert (await anext(aiter(watch(group, "item", since=0)))).value == 2
        (timer,) = await group.timers.list()
        assert (timer.key, timer.error, timer.failures > 0) == ("a", "ZeroDivisionError", True)
        assert "command `divide` raised" in (await problems_of(group))["timer_failed"]
        await group.snapshot()
    async with running(tmp_path, Fixed()) as group:
        assert (await anext(aiter(watch(group, "item", since=1)))).value == 0
        assert (await group.timers.list(), await problems_of(group)) == ([], {})


@pytest.mark.slow
@pytest.mark.parametrize("is_replaced", [False, True], ids=["cancelled", "replaced"])
async def test_failed_timer_can_be_removed(tmp_path: Path, *, is_replaced: bool) -> None:
    async with running(tmp_path, Ledger()) as group:
        await group.execute(Ledger.later(0, "a"))
        await until(lambda: list(machine_host_of(group).kind.failed_timers()))
        await (group.execute(Ledger.later(3, "a")) if is_replaced else group.timers.cancel("a"))
        assert await problems_of(group) == {}


@pytest.mark.slow
async def test_result_that_precedes_a_failure_in_its_chunk_is_visible_to_a_weak_query(
    tmp_path: Path,
) -> None:
    async with running(tmp_path, Ledger()) as group:
        first = group.execute(Ledger.divide(1))
        second = group.execute(Ledger.divide(0), idempotency_key="starts another group")
        await first
        assert await group.query(Ledger.all(), Consistency.WEAK) == [1]
        await fails(second)


@pytest.mark.slow
async def test_failure_is_no_rejection_and_leaves_its_key_to_any_command(tmp_path: Path) -> None:
    async with running(tmp_path, Ledger()) as group:
        with pytest.raises(CommandFailed) as raised:
            await group.execute(Ledger.divide(0), idempotency_key="once")
        assert not isinstance(raised.value, Rejected)
        assert (await group.inspect()).idempotency_keys == 0
        assert (await group.execute(Ledger.divide(2), idempotency_key="once")).result == 30


async def test_command_failed_from_a_state_machine_stays_a_result(tmp_path: Path) -> None:
    async with running(tmp_path, Failing()) as group:
        with pytest.raises(CommandFailed, match="unlucky"):
            await group.execute(Counter.Increment(13))


@pytest.mark.slow
async def test_retry_with_the_key_of_a_failed_command_takes_effect_once_with_fixed_code(
    members: Members,
) -> None:
    member = await members.add(ALONE)
    for machine in (Ledger(), Ledger(), Fixed(), Fixed()):
        await member.open()
        group = member.join(machine=machine)
        async with member.client(machine) as client:
            for handle in (client, group):
                call = handle.execute(Ledger.divide(0), idempotency_key="once")
                await (call if isinstance(machine, Fixed) else fails(call))
            assert await client.query(Ledger.all()) == [0] * isinstance(machine, Fixed)
            if isinstance(machine, Fixed):
                await group.snapshot()
            else:
                with pytest.raises(BatchRejected) as error:
                    await client.execute_many([Ledger.divide(0)] * 2)
                assert [type(each) for each in error.value.results] == [CommandFailed] * 2
        await member.stop()


async def test_exception_that_cannot_be_printed_fails_only_its_command(tmp_path: Path) -> None:
    async with running(tmp_path, Awkward()) as group:
        with pytest.raises(CommandFailed, match=r"^KeyError: "):
            await group.execute(Awkward.raise_unprintable())


@pytest.mark.slow
async def test_restart_with_code_that_cannot_decode_a_failed_command_skips_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running(tmp_path, Awkward()) as group:
        await fails(group.execute(Awkward.divide_by(Divisor(0))))
        await group.execute(Awkward.divide_by(Divisor(1)))
    monkeypatch.setattr(Divisor, "least", 1)
    async with running(tmp_path, Awkward()) as group:
        assert await group.query(Ledger.all()) == [1]


@pytest.mark.slow
async def test_restart_with_broken_code_keeps_what_a_machine_acknowledged(tmp_path: Path) -> None:
    async with running(tmp_path, Fixed()) as group:
        await group.execute(Ledger.divide(0))
    async with running(tmp_path, Ledger()) as group:
        assert await group.query(Ledger.all()) == [0]


@pytest.mark.slow
async def test_state_machine_that_raises_stops_at_every_start_until_it_is_fixed(
    tmp_path: Path,
) -> None:
    async with running(tmp_path, Brittle()) as group:
        last = await group.execute(Counter.Increment(1))
        error = await stops(group.execute(Counter.Increment(13)))
    assert f"entry {last + 1}" in str(error)
    assert "Increment(by=13)" in str(error)
    assert 'raise LookupError("unlucky")' in "".join(traceback.format_exception(error))
    async with running(tmp_path, Brittle(), online=False) as group:
        assert (await stops(group.when().online())).index == last + 1
    async with running(tmp_path, Mended()) as group:
        assert await group.query(Counter.Value()) == 1


# -- three nodes ------------------------------------------------------------------------------------

MODULE, ROOT = "tests.replica.apply.test_failures", Path(__file__).parents[3]
PATIENT = DISKLESS | Settings(consensus={"forward_timeout": 10.0, "query_timeout": 10.0})


@pytest.mark.slow
@pytest.mark.parametrize("restarted", [0, 1], ids=["leader", "follower"])
async def test_graceful_restart_under_failing_commands_halts_nothing(
    members: Members, restarted: int
) -> None:
    leader_first = await members.form(3, PATIENT, machine=Ledger)
    await members[0].group.execute(Ledger.divide(1))
    for group in members.groups:
        await group.query(Ledger.all())
    member, other = leader_first[restarted], leader_first[2].group
    calls = [other.execute(Ledger.divide(by)) for by in (0, 0, 2, 0) * 3]
    await turns(20)
    await member.stop()
    await fails(other.execute(Ledger.divide(0)))
    group = member.join()
    outcomes = await asyncio.gather(*calls, return_exceptions=True)
    assert [isinstance(each, CommandFailed) for each in outcomes] == [True, True, False, True] * 3
    await group.when().online()
    assert await group.query(Ledger.all()) == [1, 2, 2, 2]


@pytest.mark.slow
async def test_state_machine_that_raises_on_one_replica_stops_only_that_one(
    members: Members,
) -> None:
    await members.add(PATIENT, machine=Brittle)
    await members.form(3, PATIENT)
    groups = members.groups
    await groups[2].execute(Counter.Increment(13))
    await stops(groups[0].when().committed().reaches(1000))
    assert (await groups[2].execute(Counter.Increment(1))).result == 14


@pytest.mark.real_time
@pytest.mark.slow
async def test_state_machine_that_halted_its_group_continues_with_a_fix(tmp_path: Path) -> None:
    """This follows "The state machine has raised" in the runbook."""
    async with Cluster(tmp_path, machine=f"{MODULE}:Brittle", path=[ROOT]) as cluster:
        await cluster.wait_online()
        async with cluster.client(machine=Counter()) as client:
            await client.execute(Counter.Increment(1))
            sent = asyncio.ensure_future(client.execute(Counter.Increment(13), idempotency_key="a"))
            # The last member may never learn that the command is committed.
            await until(lambda: sum(node.is_running for node in cluster) < 2, 30)
            sent.cancel()
        await cluster.kill()
        await asyncio.gather(*(node.deploy(f"{MODULE}:Mended") for node in cluster))
        await cluster.wait_online()
        async with cluster.client(machine=Counter()) as client:
            with pytest.raises(Rejected, match="unlucky"):
                await client.execute(Counter.Increment(13), idempotency_key="a")
            assert (await client.execute(Counter.Increment(1))).result == 2


@pytest.mark.real_time
@pytest.mark.slow
async def test_instrumented_processes_fail_a_command_and_their_states_agree(tmp_path: Path) -> None:
    async with Cluster(
        tmp_path, machine=f"{MODULE}:Ledger", path=[ROOT], instrumented=True
    ) as cluster:
        await cluster.wait_online()
        async with cluster.client(machine=Ledger()) as client:
            await client.execute(Ledger.divide(1))
            await fails(client.execute(Ledger.divide(0)))
            await client.execute(Ledger.divide(2))
        await assert_replicas_agree(cluster)
