"""An operator lists, retries and cancels tasks, and the status says what is wrong with them."""

import asyncio
from itertools import combinations
from pathlib import Path
from typing import Any

import msgspec
import pytest

from mosaik import ConfigError, Network, Operator, blocking
from mosaik.errors import PermissionDenied
from mosaik.groups import TaskCounts
from mosaik.groups.runtime import tasks
from mosaik.groups.runtime.machine.task_reports import TaskFilter
from mosaik.groups.status import build_report, problems
from mosaik.machines import Counter
from mosaik.machines.machine.replication import applied_tasks
from mosaik.machines.machine.rows.collection import Collection
from mosaik.machines.machine.tasks import commands
from mosaik.testing import Cluster
from tests.groups.fakes import KEY, World
from tests.groups.runtime.post_office import BROKEN, RUNS, STUCK, Closed, Office, Swept, reset
from tests.groups.runtime.snapshots.harness import QUICK, join
from tests.groups.upgrades.support import AnyGroup, Nodes
from tests.monitoring.test_metrics import registry_of
from tests.waiting import until


@pytest.fixture(autouse=True)
def _reset() -> None:
    reset()


@pytest.fixture
def nodes(world: World, tmp_path: Path) -> Nodes:
    return Nodes(world, tmp_path)


def operator_of(world: World, nodes: Nodes, role: Any = "operator") -> Operator:
    addresses, key = nodes[0].host.transport.addresses, KEY.issue("ann", role=role)
    return Operator(world.network, bootstrap=addresses, key=key, transport=world.hub.bind)


async def post(group: AnyGroup, text: str, queue: str | None = None, after: float = 0.0) -> str:
    return str((await group.execute(Office.post(text, queue, after))).result)


def counts(group: AnyGroup) -> TaskCounts:
    found = build_report(group._running).tasks
    assert found is not None
    return found


def messages(group: AnyGroup) -> dict[str, str]:
    return {each.code: each.message for each in build_report(group._running).problems}


async def states(group: AnyGroup | Operator) -> list[str]:
    return [each.state for each in await group.tasks()]


@pytest.mark.slow_variants
@pytest.mark.parametrize("is_remote", [False, True], ids=["follower", "operator"])
async def test_tasks_are_listed_retried_and_cancelled(
    world: World, nodes: Nodes, is_remote: bool
) -> None:
    await nodes.form(Office(), Office(), Office())
    follower = (await nodes.by_role())[1]
    group = follower.group
    BROKEN.add("bad")
    STUCK.add("slow")
    failed = [await post(group, "bad") for _ in range(3)]
    slow, blocked = await post(group, "slow", "q"), await post(group, "good", "q")
    await post(group, "slow")
    await until(lambda: len(RUNS) == 5)
    ready, later = await post(group, "good"), await post(group, "good", after=3600)
    async with operator_of(world, nodes) as operator:
        admin = operator if is_remote else group
        pending = ["running", "blocked", "running", "ready", "scheduled"]
        assert await states(admin) == ["failed"] * 3 + pending
        assert [it.id for it in await admin.tasks(failed=True)] == failed
        (first,) = await admin.tasks(1)
        assert (first.runs, first.failures, first.error) == (1, 1, "ValueError: cannot send bad")
        BROKEN.clear()
        assert await admin.retry_task(later) is False
        assert await admin.retry_task(failed[0]) is True
        assert await admin.cancel_failed_tasks() == 2
        assert await admin.retry_failed_tasks() == 0
        assert [await admin.cancel_task(it) for it in (later, later, slow)] == [True, False, True]
        assert await admin.release_tasks() is False
        await until(lambda: set(follower.machine.confirmed) == {failed[0], blocked, ready})
        assert await states(admin) == ["running"]
        missing: Any = None
        with pytest.raises(ConfigError, match="id must be"):
            await admin.cancel_task(missing)


@pytest.mark.parametrize("limit", ["BATCH", "BATCH_BYTES"])
async def test_retry_of_all_takes_each_task_once_although_it_fails_again(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    for module in (applied_tasks, commands):
        monkeypatch.setattr(module, limit, 2)
    group = (await nodes.form(Office()))[0].group
    BROKEN.add("bad")
    ids = [await post(group, "bad") for _ in range(5)]
    await until(lambda: counts(group).failed == 5)
    assert await group.retry_failed_tasks() == 5
    await until(lambda: counts(group).failed == 5)
    assert sorted(RUNS) == sorted(ids * 2)


async def test_cancel_of_all_failed_spares_a_task_that_was_retried_meanwhile(nodes: Nodes) -> None:
    group = (await nodes.form(Office()))[0].group
    BROKEN.add("bad")
    id = await post(group, "bad")
    await until(lambda: counts(group).failed)
    late = await (await tasks._current_tasks(group._running)).cancellations(
        TaskFilter(state="failed")
    )
    STUCK.add(BROKEN.pop())
    await group.retry_task(id)
    assert await tasks._execute(group._running, late) == 0


async def test_tasks_need_a_machine_and_the_role_of_an_operator(world: World, nodes: Nodes) -> None:
    (node,) = await nodes.form(Counter())
    assert (await node.group.inspect()).tasks is None
    with pytest.raises(ConfigError, match="only a Machine has tasks"):
        await node.group.tasks()
    async with operator_of(world, nodes, "write") as it:
        for call in (it.tasks, it.retry_failed_tasks, it.cancel_failed_tasks, it.release_tasks):
            with pytest.raises(PermissionDenied):
                await call()


async def test_status_and_metrics_show_failures_without_application_data() -> None:
    BROKEN.update(["private", "sweep"])
    async with Network("test") as network, join(network, Swept(), "memory") as group:
        await post(group, "private")
        await post(group, "private", "private")
        await until(lambda: len(messages(group)) == 2 and counts(group).failed == 2)
        assert "2. One is `send`, with ValueError. Its queue went" in messages(group)["task_failed"]
        assert "sweep failed with OSError." in messages(group)["periodic_task_failed"]
        assert b"private" not in msgspec.json.encode(await group.inspect())
        labels = {"group": group.id.short, "state": "failed"}
        assert registry_of(network).get_sample_value("mosaik_group_tasks", labels) == 2
        BROKEN.clear()
        await group.retry_failed_tasks()
        await until(lambda: not messages(group))


@pytest.mark.slow_variants
@pytest.mark.parametrize("queue", [None, "q"])
async def test_status_reports_a_backlog(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch, queue: str | None
) -> None:
    monkeypatch.setattr(problems, "_OVERDUE", 0.5)
    group = (await nodes.form(Office()))[0].group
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
    assert "tasks_nearly_full" in messages(group)


async def test_task_waits_visibly_in_safe_mode_and_for_code_that_has_it(nodes: Nodes) -> None:
    (node,) = await nodes.form(Office(), safe_mode=True)
    id = await post(node.group, "good")
    await asyncio.sleep(1)
    assert (await states(node.group), counts(node.group).overdue_seconds) == (["held"], 0)
    group = await node.restart(Closed(), safe_mode=False)
    assert (await states(group), counts(group).overdue_seconds) == (["unknown"], 0)
    assert "lacks the task send" in messages(group)["task_unknown"]
    assert not RUNS
    await node.restart(Office(), safe_mode=False)
    await until(lambda: node.machine.confirmed == [id])


def test_count_between_two_places_agrees_with_a_scan_across_leaves() -> None:
    rows = Collection(is_indexed=False)
    assert rows.count_between(0, 1) == 0
    for place in range(1500):
        rows.put(place, None, None)
    for place in range(300, 900):
        rows.delete(place)
    for low, high in combinations(range(-64, 1600, 32), 2):
        scanned = sum(len(places) for places, _, _ in rows.scan(low, high))
        assert rows.count_between(low, high) == scanned


@pytest.mark.real_time
async def test_blocking_group_runs_and_administers_tasks() -> None:
    BROKEN.add("bad")
    with blocking.Network("test") as network:
        builder = network.groups().with_key(KEY).with_consensus_config(QUICK)
        group = builder.with_state_machine(Office()).join()
        group.when().online()
        ids = [group.execute(Office.post("bad")).result for _ in range(3)]
        await until(lambda: len(group.tasks(failed=True)) == 3)
        BROKEN.clear()
        assert group.cancel_task(ids[2])
        assert group.retry_task(ids[0])
        assert (group.retry_failed_tasks(), group.cancel_failed_tasks()) == (1, 0)
        assert not group.release_tasks()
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


@pytest.mark.parametrize("is_remote", [False, True], ids=["member", "operator"])
async def test_tasks_are_found_paused_retried_and_cancelled_by_function(
    world: World, nodes: Nodes, is_remote: bool
) -> None:
    (node,) = await nodes.form(Swept())
    group = node.group
    BROKEN.add("bad")
    failed = await post(group, "bad")
    await until(lambda: counts(group).failed)
    async with operator_of(world, nodes) as operator:
        admin = operator if is_remote else group
        assert [await admin.pause_tasks("send") for _ in range(2)] == [True, False]
        ids = [await post(group, "good", "q") for _ in range(3)]
        page = await admin.tasks(2, function="send", state="paused")
        page += await admin.tasks(2, function="send", after=page[-1].cursor)
        assert [each.id for each in page] == ids
        (found,) = await admin.tasks(id=failed)
        assert bool(found.error_frames) != is_remote
        assert not await admin.tasks(key="absent")
        assert "send is paused" in messages(group)["task_paused"]
        send = counts(group).functions[0]
        assert (send.name, send.waiting, send.failed, send.paused) == ("send", 3, 1, "operator")
        assert sum(build_report(group._running).activity.task_durations["send"].counts) == 1
        assert [await admin.retry_failed_tasks(name) for name in ("sweep", "send")] == [0, 1]
        assert (await admin.cancel_failed_tasks("send"), await admin.cancel_tasks("send")) == (0, 4)
        for call in admin.pause_tasks, admin.resume_tasks, admin.cancel_tasks:
            with pytest.raises(ConfigError, match="send, sweep"):
                await call("sned")
        with pytest.raises(ConfigError, match="state must be one of"):
            await admin.tasks(state="stuck")
        last = await post(group, "good")
        assert await admin.resume_tasks("send")
        await until(lambda: [failed, last] == RUNS)
