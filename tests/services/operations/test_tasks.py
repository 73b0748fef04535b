"""An operator lists, retries and cancels tasks, and the status says what is wrong with them."""

import asyncio
from itertools import combinations
from pathlib import Path
from typing import Any

import msgspec
import pytest

from mosaik import ConfigError, Group, Operator, blocking
from mosaik.errors import GroupTerminated, PermissionDenied
from mosaik.machines import Counter
from mosaik.machines.machine.replication import applied_tasks
from mosaik.machines.machine.rows.collection import Collection
from mosaik.machines.machine.tasks import commands
from mosaik.protocol.operators import operations
from mosaik.protocol.reports.tasks import TaskFilter
from mosaik.services.operations import tasks
from mosaik.testing import Cluster, MachineHarness
from tests.groups.upgrades.support import CONSENSUS, on_sqlite
from tests.monitoring.metrics import registry_of
from tests.replica.snapshots.sole_voter import QUICK
from tests.services.operations.post_office import BROKEN, RUNS, STUCK, Closed, Office, Swept, reset
from tests.services.operations.task_status import counts, messages, post
from tests.support.fakes import KEY
from tests.support.members import AnyGroup, Members
from tests.support.probes import replica_of, report_of
from tests.waiting import until


@pytest.fixture(autouse=True)
def _reset() -> None:
    reset()


@pytest.fixture
def members(members: Members, tmp_path: Path) -> Members:
    members.defaults.update(on_sqlite(tmp_path))
    return members


def operator_of(members: Members, role: Any = "operator") -> Operator:
    return members[0].operator(key=KEY.issue("ann", role=role))


async def states(group: AnyGroup | Operator) -> list[str]:
    return [each.state for each in await group.tasks.list()]


@pytest.mark.slow
@pytest.mark.parametrize("is_remote", [False, True], ids=["follower", "operator"])
async def test_tasks_are_listed_retried_and_cancelled(members: Members, is_remote: bool) -> None:
    follower = (await members.form(3, machine=Office))[1]
    group = follower.group
    BROKEN.add("bad")
    STUCK.add("slow")
    failed = [await post(group, "bad") for _ in range(3)]
    slow, blocked = await post(group, "slow", "q"), await post(group, "good", "q")
    await post(group, "slow")
    await until(lambda: len(RUNS) == 5)
    ready, later = await post(group, "good"), await post(group, "good", after=3600)
    async with operator_of(members) as operator:
        admin = operator if is_remote else group
        pending = ["running", "blocked", "running", "ready", "scheduled"]
        assert await states(admin) == ["failed"] * 3 + pending
        assert [it.id for it in await admin.tasks.list(state="failed")] == failed
        (first,) = await admin.tasks.list(limit=1)
        assert (first.runs, first.failures, first.error) == (1, 1, "ValueError: cannot send bad")
        BROKEN.clear()
        assert await admin.tasks.retry(id=later) == 0
        assert await admin.tasks.retry(id=failed[0]) == 1
        assert await admin.tasks.cancel(state="failed") == 2
        assert await admin.tasks.retry(state="failed") == 0
        assert [await admin.tasks.cancel(id=it) for it in (later, later, slow)] == [1, 0, 1]
        assert await admin.tasks.release() is False
        await until(lambda: set(follower.machine.confirmed) == {failed[0], blocked, ready})
        assert await states(admin) == ["running"]
        number: Any = 7
        with pytest.raises(ConfigError, match="id must be"):
            await admin.tasks.cancel(id=number)


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["BATCH", "BATCH_BYTES"])
async def test_retry_of_all_takes_each_task_once_although_it_fails_again(
    members: Members, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    for module in (applied_tasks, commands):
        monkeypatch.setattr(module, limit, 2)
    group = (await members.start(machine=Office)).group
    BROKEN.add("bad")
    ids = [await post(group, "bad") for _ in range(5)]
    await until(lambda: counts(group).failed == 5)
    assert await group.tasks.retry(state="failed") == 5
    await until(lambda: counts(group).failed == 5)
    assert sorted(RUNS) == sorted(ids * 2)


async def test_cancel_of_all_failed_spares_a_task_that_was_retried_meanwhile(
    members: Members,
) -> None:
    group = (await members.start(machine=Office)).group
    BROKEN.add("bad")
    id = await post(group, "bad")
    await until(lambda: counts(group).failed)
    late = await (await tasks._current_tasks(replica_of(group))).cancellations(
        TaskFilter(state="failed")
    )
    STUCK.add(BROKEN.pop())
    await group.tasks.retry(id=id)
    assert await tasks._execute(replica_of(group), late) == 0


@pytest.mark.slow
@pytest.mark.parametrize("is_remote", [False, True], ids=["member", "operator"])
async def test_cancel_takes_only_the_tasks_that_match_every_argument(
    members: Members, is_remote: bool
) -> None:
    group = (await members.start(machine=Office)).group
    STUCK.add("slow")
    running, _ = await post(group, "slow", "q"), await post(group, "good", "q")
    await post(group, "good", after=3600)
    await until(lambda: RUNS)
    async with operator_of(members) as operator:
        admin = operator if is_remote else group
        assert await admin.tasks.cancel(id=running, state="scheduled") == 0
        assert await admin.tasks.cancel(state="scheduled") == 1
        assert await states(admin) == ["running", "blocked"]
        with pytest.raises(ConfigError, match="only failed tasks"):
            await admin.tasks.retry(state="blocked")


async def test_cancel_and_retry_without_a_filter_are_refused_by_caller_and_member(
    members: Members,
) -> None:
    group = (await members.start(machine=Office)).group
    await post(group, "good", after=3600)
    async with operator_of(members) as operator:
        for call in group.tasks.cancel, group.tasks.retry, operator.tasks.cancel:
            with pytest.raises(ConfigError, match="pass id=, function= or state="):
                await call(id=None)
        for operation in operations.CancelTasks, operations.RetryTasks:
            with pytest.raises(ConfigError, match="pass id=, function= or state="):
                await operator._change(operation(TaskFilter(after=0)), int)
    assert await states(group) == ["scheduled"]


async def test_tasks_and_timers_of_a_closed_handle_raise_group_terminated(members: Members) -> None:
    member = await members.join(
        network={}, directory=None, storage="memory", snapshots={}, consensus=QUICK, machine=Office
    )
    other = Group[Any, Any, Any](replica_of(member.group))
    calls = other.tasks.list, other.tasks.release, other.timers.list
    await other.close()
    for call in calls:
        with pytest.raises(GroupTerminated, match="is closed"):
            await call()


def test_harness_selects_tasks_as_a_group_does() -> None:
    harness = MachineHarness(Office)
    kept = harness.tasks
    ready, later = (harness.execute(Office.post("good", None, after)) for after in (0.0, 60.0))
    assert [(it.id, it.state) for it in kept.list()] == [(ready, "ready"), (later, "scheduled")]
    for call in kept.cancel, kept.retry:
        with pytest.raises(ConfigError, match="pass id=, function= or state="):
            call()
        with pytest.raises(ConfigError, match="Its tasks are: send"):
            call(function="sned")
    assert (kept.retry(id=ready), kept.cancel(state="ready")) == (0, 1)
    harness.restart()
    harness.advance(60)
    assert [it.id for it in kept.list(state="ready")] == [later]
    with pytest.raises(ConfigError, match="only a Machine has tasks"):
        MachineHarness(Counter).tasks.list()


async def test_tasks_need_a_machine_and_the_role_of_an_operator(members: Members) -> None:
    member = await members.start(machine=Counter)
    assert (await member.group.inspect()).tasks is None
    with pytest.raises(ConfigError, match="only a Machine has tasks"):
        await member.group.tasks.list()
    async with operator_of(members, "write") as it:
        for call in (it.tasks.list, it.tasks.retry, it.tasks.cancel):
            with pytest.raises(PermissionDenied):
                await call(state="failed")
        with pytest.raises(PermissionDenied):
            await it.tasks.release()


@pytest.mark.slow
async def test_status_and_metrics_show_failures_without_application_data(members: Members) -> None:
    BROKEN.update(["private", "sweep"])
    member = await members.join(
        network={}, directory=None, storage="memory", snapshots={}, consensus=QUICK, machine=Swept
    )
    group = member.group
    await post(group, "private")
    await post(group, "private", "private")
    await until(lambda: len(messages(group)) == 2 and counts(group).failed == 2)
    assert "2. One is `send`, with ValueError. Its queue went" in messages(group)["task_failed"]
    assert "sweep failed with OSError." in messages(group)["periodic_task_failed"]
    assert b"private" not in msgspec.json.encode(await group.inspect())
    labels = {"group": group.id.short, "state": "failed"}
    assert registry_of(member.network).get_sample_value("mosaik_group_tasks", labels) == 2
    BROKEN.clear()
    await group.tasks.retry(state="failed")
    await until(lambda: not messages(group))


@pytest.mark.slow
@pytest.mark.parametrize("queue", [None, "q"])
async def test_status_reports_a_backlog(
    members: Members, monkeypatch: pytest.MonkeyPatch, queue: str | None
) -> None:
    monkeypatch.setattr("mosaik.services.status.problems.tasks._OVERDUE", 0.5)
    group = (await members.start(machine=Office)).group
    STUCK.add("slow")
    await post(group, "slow", queue)
    await post(group, "slow")
    await post(group, "good", after=3600)
    await until(lambda: len(RUNS) == 2)
    await asyncio.sleep(1)
    assert not messages(group)
    await post(group, "good", queue)
    await until(lambda: "tasks_overdue" in messages(group))
    monkeypatch.setattr(applied_tasks, "MAX_SCHEDULED_BYTES", counts(group).size + 1)
    assert "(task_bytes)" in messages(group)["limit_nearly_reached"]


@pytest.mark.slow
async def test_task_waits_visibly_in_safe_mode_and_for_code_that_has_it(members: Members) -> None:
    member = await members.start(machine=Office, consensus=CONSENSUS | {"safe_mode": True})
    id = await post(member.group, "good")
    await asyncio.sleep(1)
    assert (await states(member.group), counts(member.group).overdue_seconds) == (["held"], 0)
    group = await member.restart(machine=Closed, consensus=CONSENSUS | {"safe_mode": False})
    assert (await states(group), counts(group).overdue_seconds) == (["unknown"], 0)
    assert "lacks the task send" in messages(group)["task_unknown"]
    assert not RUNS
    await member.restart(machine=Office, consensus=CONSENSUS | {"safe_mode": False})
    await until(lambda: member.machine.confirmed == [id])


def test_count_between_two_sort_keys_agrees_with_a_scan_across_leaves() -> None:
    rows = Collection(is_indexed=False)
    assert rows.count_between(0, 1) == 0
    for sort_key in range(1500):
        rows.put(sort_key, None, None)
    for sort_key in range(300, 900):
        rows.delete(sort_key)
    for low, high in combinations(range(-64, 1600, 32), 2):
        scanned = sum(len(sort_keys) for sort_keys, _, _ in rows.scan(low, high))
        assert rows.count_between(low, high) == scanned


@pytest.mark.real_time
async def test_blocking_group_runs_and_administers_tasks() -> None:
    """The blocking API is the subject, so this test joins through it."""
    BROKEN.add("bad")
    with blocking.Network("test") as network:
        builder = network.groups().with_key(KEY).with_consensus_config(QUICK)
        group = builder.with_state_machine(Office()).join()
        group.when().online()
        ids = [group.execute(Office.post("bad")).result for _ in range(3)]
        await until(lambda: len(group.tasks.list(state="failed")) == 3)
        BROKEN.clear()
        assert group.tasks.cancel(id=ids[2])
        assert group.tasks.retry(id=ids[0])
        assert (group.tasks.retry(state="failed"), group.tasks.cancel(state="failed")) == (1, 0)
        assert not group.tasks.release()
        assert (group.timers.list(), group.timers.cancel("absent")) == ([], False)
        await until(lambda: group.query(Office.sent()) == ids[:2])


@pytest.mark.slow
@pytest.mark.real_time
async def test_node_command_runs_tasks(tmp_path: Path) -> None:
    machine, root = f"{Office.__module__}:Office", Path(__file__).parents[3]
    async with Cluster(tmp_path, nodes=1, machine=machine, path=[root]) as cluster:
        await cluster.wait_online()
        async with cluster.client() as client, asyncio.timeout(60):
            id = (await client.execute(Office.post("good"))).result
            while await client.query(Office.sent()) != [id]:
                await asyncio.sleep(0.02)


@pytest.mark.slow
@pytest.mark.parametrize("is_remote", [False, True], ids=["member", "operator"])
async def test_tasks_are_found_paused_retried_and_cancelled_by_function(
    members: Members, is_remote: bool
) -> None:
    member = await members.start(machine=Swept)
    group = member.group
    BROKEN.add("bad")
    failed = await post(group, "bad")
    await until(lambda: counts(group).failed)
    async with operator_of(members) as operator:
        admin = operator if is_remote else group
        assert [await admin.tasks.pause("send") for _ in range(2)] == [True, False]
        ids = [await post(group, "good", "q") for _ in range(3)]
        page = await admin.tasks.list(limit=2, function="send", state="paused")
        page += await admin.tasks.list(limit=2, function="send", after=page[-1].cursor)
        assert [each.id for each in page] == ids
        (found,) = await admin.tasks.list(id=failed)
        assert bool(found.error_frames) != is_remote
        assert not await admin.tasks.list(key="absent")
        assert "send is paused" in messages(group)["task_paused"]
        send = counts(group).functions[0]
        assert (send.name, send.waiting, send.failed, send.paused) == ("send", 3, 1, "operator")
        assert sum(report_of(group).activity.task_durations["send"].counts) == 1
        assert [await admin.tasks.retry(function=name) for name in ("sweep", "send")] == [0, 1]
        assert (
            await admin.tasks.cancel(function="send", state="failed"),
            await admin.tasks.cancel(function="send"),
        ) == (0, 4)
        for call in admin.tasks.pause, admin.tasks.resume, admin.tasks.cancel, admin.tasks.retry:
            with pytest.raises(ConfigError, match="send, sweep"):
                await call(function="sned")
        with pytest.raises(ConfigError, match="state must be one of"):
            await admin.tasks.list(state="stuck")
        last = await post(group, "good")
        assert await admin.tasks.resume("send")
        await until(lambda: [failed, last] == RUNS)
