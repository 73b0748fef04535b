"""Unfinished work drops what it keeps of deleted rows, and fails the purge with a remedy."""

import asyncio
from contextlib import suppress
from inspect import unwrap
from itertools import combinations
from math import inf
from pathlib import Path
from typing import Any

import pytest

from mosaik.cli.cluster.purge import purge as purge_command
from mosaik.machines.machine.declarations.schedule import TIMER_TRACES
from mosaik.machines.machine.replication import unfinished
from mosaik.machines.machine.rows.store import DEFINE, PUT, SORTED, Rows
from mosaik.protocol.operators.purge_waiting import wait_for_sweeps
from mosaik.protocol.reports.sweeps import SweepReport
from mosaik.services.operations.timers import list_sweeps
from mosaik.services.server import handlers
from mosaik.testing import MachineHarness
from tests.services.purge.accounts import Accounts, stop_index_build_at_mark
from tests.services.purge.backends import on
from tests.services.purge.people import MARK, holders
from tests.support.members import Member, Members
from tests.support.probes import machine_host_of, port_of, replica_of
from tests.waiting import until


def rows_of(harness: Any) -> Rows:
    rows: Rows = harness._runner.rows
    return rows


def state_after_erasing(harness: Any) -> bytes:
    for command in unfinished.erasing_commands(rows_of(harness)):
        harness.execute(command)
    return b"".join(rows_of(harness).snapshot())


def test_backfill_drops_deleted_bounds_and_visits_the_same_rows() -> None:
    keys = [f"{letter} {MARK}" for letter in "abcd"]
    for deleted in (each for count in (1, 2, 3) for each in combinations(keys[1:], count)):
        harness = MachineHarness(Accounts)
        harness.execute(Accounts.put(keys))
        harness.execute(Accounts.count(start=keys[1]))
        harness.run_backfills(rows=2)
        harness.execute(Accounts.erase([*deleted]))
        state = state_after_erasing(harness)
        assert not [key for key in deleted if key.encode() in state]
        harness.execute(Accounts.put(["az"]))
        harness.run_backfills()
        visits = {key: row.visits for key, row in harness.machine.rows.items()}
        assert visits == {key: int(key > "b") for key in (*keys, "az") if key not in deleted}


def test_stopped_backfill_drops_its_fault() -> None:
    harness = MachineHarness(Accounts)
    harness.execute(Accounts.put([f"{MARK}!", "z"]))
    harness.execute(Accounts.count())
    with suppress(ValueError):
        harness.run_backfills()
    harness.execute(Accounts.erase([f"{MARK}!"]))
    assert MARK.encode() not in state_after_erasing(harness)


def test_task_that_will_run_again_drops_its_error() -> None:
    harness = MachineHarness(Accounts)
    harness.execute(Accounts.welcome(""))
    with suppress(LookupError):
        harness.run_tasks()
    assert MARK.encode() not in state_after_erasing(harness)
    assert [it.error for it in harness.tasks.list()] == ["LookupError: (erased by a purge)"]
    assert not unfinished.erasing_commands(rows_of(harness))


def test_trace_without_timer_is_dropped() -> None:
    harness = MachineHarness(Accounts)
    rows = rows_of(harness).fork()
    rows.apply([(DEFINE, TIMER_TRACES, SORTED, None), (PUT, TIMER_TRACES, b"\0", MARK, b"\0x")])
    commands: list[Any] = unfinished.erasing_commands(rows)
    for command in commands:
        rows.apply(command.changes(rows, 0))
    assert MARK.encode() not in b"".join(rows.snapshot())


@pytest.mark.slow
async def test_stopped_index_build_drops_its_cursor_and_then_builds_a_whole_index(
    members: Members, tmp_path: Path
) -> None:
    group = await stop_index_build_at_mark(members)
    (obstacle,) = (await group.purge()).obstacles
    assert "by_login is stopped; correct the rows" in obstacle
    assert not holders(tmp_path)
    await group.execute(Accounts.put(["b", "twin"]))
    await until(lambda: not list_sweeps(replica_of(group)), 60)
    kind: Any = machine_host_of(group).kind
    assert kind._runner.rows.collections["by_login"].count == 602
    assert (await group.purge()).is_complete


async def purge_in_task(member: Member) -> bool:
    await member.group.execute(Accounts.night_falls())
    while (tasks := await member.group.tasks.list()) and not tasks[0].error:
        await asyncio.sleep(0.05)
    return not tasks


async def purge_as_operator(member: Member) -> bool:
    async with member.operator(timeout=60) as operator:
        await operator.status()
        await member.group.execute(Accounts.expire())
        return (await operator.purge()).is_complete


@pytest.mark.slow
@pytest.mark.parametrize("purge", [purge_in_task, purge_as_operator])
async def test_purge_waits_for_running_backfill(
    members: Members, tmp_path: Path, purge: Any
) -> None:
    member = await members.start(on("sqlite", machine=Accounts))
    await member.group.execute(Accounts.fill())
    assert await purge(member)
    assert not holders(tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("progress", "looks"),
    [([5, 9, 20, 0, 7], 4), ([5] * 100, 12)],
    ids=["a later one has the same name", "it does not advance"],
)
async def test_wait_for_sweeps_is_bounded(
    progress: list[int], looks: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mosaik.protocol.operators.purge_waiting._POLL", 1.0)
    left = [*progress]

    async def ask() -> list[SweepReport]:
        return [SweepReport(kind="backfill", name="drop", done=left.pop(0), total=30)]

    await wait_for_sweeps(ask)
    assert 1 < len(progress) - len(left) <= looks


@pytest.mark.slow
async def test_failed_task_and_timer_fail_the_purge_until_they_are_cancelled(
    members: Members, tmp_path: Path
) -> None:
    group = (await members.start(on("sqlite", machine=Accounts))).group
    await group.execute(Accounts.welcome(MARK))
    await group.execute(Accounts.remind(MARK))
    while not (await group.tasks.list(state="failed") and (await group.timers.list())[0].failures):
        await asyncio.sleep(0.05)
    of_task, of_timer = (await group.purge()).obstacles
    assert f"`mosaik task cancel --function greet --failed --group {group.id.short}`" in of_task
    assert "failing timers of erase (1)" in of_timer
    assert holders(tmp_path)
    await group.tasks.cancel(function="greet", state="failed")
    await group.timers.cancel("reminder")
    assert (await group.purge()).is_complete
    assert not holders(tmp_path)


@pytest.mark.slow
async def test_operator_repeats_a_request_that_meets_the_rebuild_of_the_page_file(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.start(on("sqlite", machine=Accounts))
    await member.group.execute(Accounts.fill())
    port = port_of(member.group)

    def while_closed(running: Any) -> None:
        monkeypatch.undo()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(port, "view", None)
            patch.setattr(port, "is_reopen_planned", True)
            handlers._require_quorum(running)

    async with member.operator(timeout=60) as operator:
        monkeypatch.setattr(handlers, "_require_quorum", while_closed)
        assert await operator.tasks.list() == []


@pytest.mark.slow
async def test_command_says_that_it_waits_for_a_backfill(
    members: Members, capsys: pytest.CaptureFixture[str]
) -> None:
    member = await members.start(on("sqlite", machine=Accounts))
    await member.group.execute(Accounts.fill())
    kind: Any = machine_host_of(member.group).kind
    pace = kind._runner.pace
    pace.rows = 0
    await member.group.execute(Accounts.expire())
    callback: Any = purge_command.callback
    async with member.operator(timeout=60) as operator:
        purging = asyncio.create_task(unwrap(callback)(operator, False, False, True, False))
        await until(lambda: "waiting for the backfill drop" in capsys.readouterr().err, 5)
        pace.rows = inf
        assert await purging == 0
