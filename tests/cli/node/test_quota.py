"""The default quota of a `KeyValue` store under ``mosaik node``."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from mosaik._system.memory import MemoryLimit
from mosaik.cli.node import quota
from mosaik.cli.node.quota import fitting_quota
from mosaik.coordination import KV
from mosaik.groups import Group
from mosaik.machines import KeyValue
from mosaik.machines.key_value import Item, KeyValueRejected, imports
from mosaik.machines.key_value import requests as kv
from mosaik.machines.key_value.store import Store
from mosaik.testing import Cluster
from tests.groups.fakes import KEY, FakeStore, World, fast
from tests.machines.test_key_value import apply
from tests.machines.test_key_value_imports import restored
from tests.planting import Change, edits
from tests.platforms import needs_linux
from tests.waiting import until

MIB = 1 << 20


def test_quota_follows_the_lowest_limit_the_number_of_stores_and_the_log() -> None:
    limits = [MemoryLimit("machine", 1 << 40, None), MemoryLimit("control group", 512 * MIB, 0)]
    assert fitting_quota(limits, 1, is_log_in_memory=False) == 96 * MIB
    assert fitting_quota(limits, 2, is_log_in_memory=False) == 48 * MIB
    assert fitting_quota(limits, 1, is_log_in_memory=True) == 24 * MIB
    assert (
        fitting_quota([MemoryLimit("machine", 128 * MIB, 0)], 1, is_log_in_memory=False) == 8 * MIB
    )
    assert fitting_quota([], 1, is_log_in_memory=False) == 0


def test_default_quota_outlasts_a_snapshot_and_refuses_only_growth() -> None:
    machine = KeyValue()
    apply(machine, kv.Put("a", bytes(2000)))
    apply(machine, kv.SetDefaultQuota(1000))
    machine = restored(machine)
    with pytest.raises(KeyValueRejected, match="more memory"):
        apply(machine, kv.Put("b", b""))
    apply(machine, kv.Put("a", bytes(2000)))
    apply(machine, kv.Delete("a"))
    apply(machine, kv.Put("b", b""))


def test_quota_that_is_set_replaces_the_default_until_it_is_zero() -> None:
    machine = KeyValue()
    apply(machine, kv.SetQuota(5000))
    apply(machine, kv.SetDefaultQuota(1000))
    assert restored(machine).usage.quota == 5000
    apply(machine, kv.SetQuota(0))
    assert machine.usage.quota == 1000


def test_import_stops_at_a_default_quota_that_is_set_meanwhile() -> None:
    machine = KeyValue()
    apply(machine, kv.BeginImport(1, 10**9))
    apply(machine, kv.SetDefaultQuota(1000))
    apply(machine, kv.ContinueImport(1, (Item("a", bytes(2000), 4, 0, 4, 1),)))
    with pytest.raises(KeyValueRejected, match="quota"):
        apply(machine, kv.ContinueImport(1, (Item("b", b"", 5, 0, 5, 1),)))


@pytest.mark.parametrize(
    ("change", "check"),
    [
        (
            edits(Store._restore_additions, "additions.default_quota", "0"),
            test_default_quota_outlasts_a_snapshot_and_refuses_only_growth,
        ),
        (
            edits(Store.apply_plain, "self.quota or self.default_quota", "self.quota"),
            test_default_quota_outlasts_a_snapshot_and_refuses_only_growth,
        ),
        (
            edits(imports.add, "not store.quota", "False"),
            test_import_stops_at_a_default_quota_that_is_set_meanwhile,
        ),
    ],
)
def test_planted_bug_is_detected(
    change: Change, check: Callable[[], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    change.plant(monkeypatch)
    with pytest.raises((AssertionError, pytest.fail.Exception)):
        check()


async def test_smallest_member_decides_and_the_quota_rises_once_all_have_more(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    fits = {"0": 3000, "1": 1000, "2": 2000}
    checks: list[str] = []
    keep = quota._keep

    def fit(*_: object, **__: object) -> int:
        task = asyncio.current_task()
        assert task is not None
        checks.append(task.get_name())
        return fits[task.get_name()]

    async def after_checks() -> set[int]:
        checks.clear()
        await until(lambda: all(checks.count(name) >= 3 for name in fits))
        return {(await KV(each).usage()).quota for each in groups}

    monkeypatch.setattr(quota, "_INTERVAL", 0.02)
    monkeypatch.setattr(quota, "fitting_quota", fit)
    world, config = (
        World(),
        fast(bootstrap_expect=3, election_timeout=1.0, max_missed_heartbeats=200),
    )
    groups: list[Group[Any, Any, Any]] = []
    for _ in fits:
        stage = (await world.node()).groups.with_key(KEY).with_state_machine(KeyValue())
        groups.append(stage.with_log_storage(FakeStore()).with_consensus_config(config).join())
    tasks = [
        asyncio.create_task(keep(each._running, 1), name=name)
        for name, each in zip(fits, groups, strict=True)
    ]
    try:
        await until(lambda: {*checks} == {*fits})
        assert (await KV(groups[0]).usage()).quota == 0, "an empty store gets no command"
        await KV(groups[0]).put("a", b"")
        assert await after_checks() == {1000}
        applied = max(each.applied for each in groups)
        assert await after_checks() == {1000}
        assert max(each.applied for each in groups) == applied, "the members do not take turns"
        fits["1"] = 9000
        assert await after_checks() == {2000}
        tasks[1].cancel()
        await groups[1].close()
        del fits["1"], groups[1]
        await groups[0].when().online()
        fits["2"] = 9000
        assert await after_checks() == {2000}, "the missing member may have less"
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await world.close()


@needs_linux("the limits of memory")
@pytest.mark.slow
async def test_node_sets_the_default_quota_after_the_first_put(tmp_path: Path) -> None:
    async with Cluster(tmp_path, nodes=1, machine="mosaik.machines:KeyValue") as cluster:
        node = await cluster.leader()
        await node.execute(kv.Put("a", b""))
        async with asyncio.timeout(60):
            while not (await node.query(kv.GetUsage())).quota:
                await asyncio.sleep(0.05)  # No event announces it.
