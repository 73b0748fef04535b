"""The default quota of a `KeyValue` store under ``mosaik node``."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from mosaik._system.memory import MemoryLimit
from mosaik.cli.node import quota
from mosaik.cli.node.quota import fitting_quota
from mosaik.coordination import KV
from mosaik.machines import KeyValue
from mosaik.machines.key_value import Item, KeyValueRejected
from mosaik.machines.key_value import requests as kv
from mosaik.testing import Cluster
from tests.machines.key_value.calls import apply, restored
from tests.platforms import needs_linux
from tests.support.members import STABLE, AnyGroup, Members, Settings
from tests.support.probes import replica_of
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


class Keepers:
    """The tasks that keep the quota. Each member has the quota that fits it in `fits`, or is embedded."""

    def __init__(self, members: Members) -> None:
        self.fits: dict[str, int] = {}
        self.groups: dict[str, AnyGroup] = {}
        self.tasks: dict[str, asyncio.Task[None]] = {}
        self._checks: list[str] = []
        self._members = members

    async def start(self, **fits: int | None) -> None:
        for name, fit in fits.items():
            group = self.groups[name] = (await self._members.join()).group
            if fit is not None:
                self.fits[name] = fit
                self.tasks[name] = asyncio.create_task(quota._keep(replica_of(group), 1), name=name)
        for group in self.groups.values():
            await group.when().online()

    async def stop(self, name: str) -> None:
        self.tasks[name].cancel()
        del self.fits[name]
        await self.groups.pop(name).close()

    def fit(self, *_: object, **__: object) -> int:
        task = asyncio.current_task()
        assert task is not None
        self._checks.append(task.get_name())
        return self.fits[task.get_name()]

    async def quota(self) -> int:
        """Return the quota once every member has checked it a few times."""
        self._checks.clear()
        await until(lambda: all(self._checks.count(name) >= 3 for name in self.fits))
        return (await KV(self.groups["a"]).usage()).quota

    async def put(self) -> None:
        await KV(self.groups["a"]).put("key", b"")


@pytest.fixture
async def keepers(monkeypatch: pytest.MonkeyPatch, members: Members) -> AsyncIterator[Keepers]:
    members.voters = 3
    members.defaults.update(STABLE | Settings(machine=KeyValue))
    keepers = Keepers(members)
    monkeypatch.setattr(quota, "_INTERVAL", 0.02)
    monkeypatch.setattr(quota, "_INTERVAL_PER_STORE", 0)
    monkeypatch.setattr(quota, "fitting_quota", keepers.fit)
    yield keepers
    for task in keepers.tasks.values():
        task.cancel()
    await asyncio.gather(*keepers.tasks.values(), return_exceptions=True)


@pytest.mark.slow
async def test_default_quota_fits_a_majority_of_the_voters(keepers: Keepers) -> None:
    await keepers.start(a=3000, b=1000, c=2000)
    await until(
        lambda: all(replica_of(each).state.fitting_quota for each in keepers.groups.values())
    )
    assert (await KV(keepers.groups["a"]).usage()).quota == 0, "an empty store gets no command"
    await keepers.put()
    assert await keepers.quota() == 2000
    applied = max(each.applied for each in keepers.groups.values())
    assert await keepers.quota() == 2000
    assert max(each.applied for each in keepers.groups.values()) == applied, "nobody takes turns"
    keepers.fits["b"] = 9000
    assert await keepers.quota() == 3000
    await keepers.stop("b")
    assert await keepers.quota() == 3000, "the missing voter may still have more"
    keepers.fits.update(a=1000, c=1500)
    assert await keepers.quota() == 1500


async def test_small_member_that_comes_and_goes_changes_no_quota(keepers: Keepers) -> None:
    await keepers.start(a=9000, b=9000, c=9000)
    await keepers.put()
    await keepers.start(laptop=100)
    assert await keepers.quota() == 9000
    await keepers.stop("laptop")
    assert await keepers.quota() == 9000


async def test_majority_of_embedded_voters_has_no_default_quota(keepers: Keepers) -> None:
    await keepers.start(a=None, b=None, sidecar=100)
    await keepers.put()
    assert await keepers.quota() == 0


@needs_linux("the limits of memory")
@pytest.mark.slow
async def test_node_sets_the_default_quota_after_the_first_put(tmp_path: Path) -> None:
    async with Cluster(tmp_path, nodes=1, machine="mosaik.machines:KeyValue") as cluster:
        node = await cluster.leader()
        await node.execute(kv.Put("a", b""))
        async with asyncio.timeout(60):
            while not (await node.query(kv.GetUsage())).quota:
                await asyncio.sleep(0.05)  # No event announces it.
