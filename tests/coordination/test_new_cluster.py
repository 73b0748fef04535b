"""Leases, watches, sessions and versions when another cluster replaces the one that issued them."""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from mosaik import Client, Group, Machine, Network, command
from mosaik.cli import main
from mosaik.collections import Cell
from mosaik.coordination import KV, Election, LeaseIsAlive, Lock, Put, watch
from mosaik.errors import ClusterLost, Compacted, LeaseLost, Rejected
from mosaik.machines import KeyValue, StateMachine
from mosaik.machines.key_value import GetClaim, Grant, Renew, Revoke
from mosaik.primitives.peer import SecretKey
from mosaik.state_machine.protocol.state_machine import internals_of
from mosaik.transport import MemoryHub
from tests.replica.snapshots.harness import force_new_cluster
from tests.support.fakes import KEY, fast
from tests.support.probes import applier_of, replica_of
from tests.waiting import until

AnyGroup = Group[Any, Any, Any]
ALONE = fast(bootstrap_expect=1, bootstrap_delay=0)
#: The ways in which a cluster gets a successor. A wiped group starts again from revision 0.
CONTINUED = ["restored", "forced"]
LATER = [*CONTINUED, "volatile"]
ALL = [*LATER, "wiped"]


class Seats(Machine, name="seats"):
    @command
    def reserve(self, seat: str) -> None:
        self.emit(seat)


class Site:
    """One node whose cluster can be replaced. It keeps its address."""

    def __init__(self, directory: Path, way: str) -> None:
        self.way = way
        self.machine: Callable[[], StateMachine[Any, Any, Any]] = KeyValue
        self.storage = "memory" if way == "volatile" else "sqlite"
        self._hub = MemoryHub()
        self._directory, self._backup = directory / "node", directory / "backup"
        self._identity = directory / "key"
        self.network: Network
        self.group: AnyGroup

    async def start(self) -> AnyGroup:
        self.network = Network("test", transport=self._hub.bind, data_dir=self._directory)
        await self.network.start()
        builder = self.network.groups().with_key(KEY).with_consensus_config(ALONE)
        stage = builder.with_state_machine(self.machine())
        self.group = stage.with_log_storage(self.storage).join()
        await self.group.when().online()
        return self.group

    async def stop(self) -> None:
        await self.group.close()
        await self.network.close()

    def client(self) -> Client[Any, Any, Any]:
        addresses, machine = self.network.addresses, self.machine()
        return Client(
            "test", bootstrap=addresses, key=KEY, machine=machine, transport=self._hub.bind
        )

    async def replace(self) -> AnyGroup:
        """Start the next cluster. A restored or forced one has everything that was written."""
        if self.way == "restored":
            self._backup.unlink(missing_ok=True)
            await self.group.backup(self._backup)
        await self.stop()
        if self.way == "forced":
            force_new_cluster(self._directory)
        elif self.way != "volatile":
            shutil.move(self._directory / "key", self._identity)
            shutil.rmtree(self._directory)
            self._directory.mkdir(mode=0o700)
            shutil.move(self._identity, self._directory / "key")
        if self.way == "restored":
            options = ["--data-dir", str(self._directory), "--new-cluster", "--yes"]
            assert main(["log", "restore", str(self._backup), "sqlite", *options]) == 0
        return await self.start()


@pytest.fixture
async def site(tmp_path: Path, way: str) -> AsyncIterator[Site]:
    site = Site(tmp_path, way)
    yield site
    await site.stop()


@pytest.mark.slow
@pytest.mark.parametrize("way", ALL)
async def test_lease_is_lost_at_first_contact_with_next_cluster_and_is_not_alive_there(
    site: Site,
) -> None:
    await site.start()
    async with site.client() as client:
        kv = KV(client)
        old = await kv.lease(ttl=600)
        lost = asyncio.create_task(old.lost())
        group = await site.replace()
        new = (await group.execute(Grant(600))).result
        await kv.get("any")
        assert not old.is_held
        await asyncio.wait_for(lost, 20)
        with pytest.raises(LeaseLost, match="another cluster"):
            old.check()
        assert not await kv.transaction(when=[LeaseIsAlive(old.id)], then=[Put("k", b"")])
        with pytest.raises(Rejected):
            await kv.put("k", b"", lease=old)
        assert not (await group.execute(Renew(old.id))).result
        await old.release()
        assert (await group.execute(Renew(new))).result


@pytest.mark.slow
@pytest.mark.parametrize("way", CONTINUED)
async def test_inherited_lease_keeps_lock_and_keys_until_it_expires(site: Site) -> None:
    group = await site.start()
    async with site.client() as client:
        lasting = await Lock(client, "lasting", ttl=600).acquire()
        await KV(group).put("attached", b"", lease=lasting)
        started = time.monotonic()
        brief = await Lock(client, "brief", ttl=0.5).acquire()
        await group.snapshot()
        group = await site.replace()
        await group.snapshot()
        await site.stop()
        group = await site.start()

        assert not (await group.execute(Renew(lasting.id))).result
        assert not (await group.execute(Revoke(lasting.id))).result
        assert await group.query(GetClaim(lasting.id)) is None
        assert (await Lock(group, "lasting").state()).holder is not None
        assert await KV(group).get("attached") is not None
        async with Lock(group, "brief", timeout=20) as successor:
            assert time.monotonic() - started >= brief.ttl
            assert successor.token > brief.token


@pytest.mark.slow_variants
@pytest.mark.parametrize("way", LATER)
async def test_revisions_start_above_wall_clock_and_earlier_ones_are_compacted(site: Site) -> None:
    site.machine = Seats
    group = await site.start()
    await group.execute(Seats.reserve("old"))
    saved = (await anext(watch(group, since=0))).revision
    now = time.time_ns() // 1000
    group = await site.replace()
    await group.execute(Seats.reserve("new"))
    with pytest.raises(Compacted, match="earlier cluster"):
        await anext(watch(group, since=saved))
    history = internals_of(replica_of(group).machine).event_history
    assert history is not None
    assert history.compacted > max(saved, now)
    assert (await anext(watch(group, since=history.compacted))).key == "new"
    if site.way in CONTINUED:
        with pytest.raises(Compacted):
            await anext(watch(group, since=0))


@pytest.mark.slow_variants
@pytest.mark.parametrize("way", ["volatile", "wiped"])
async def test_reads_of_a_client_do_not_continue_in_next_cluster(site: Site) -> None:
    keys = [Put(f"k{number}", bytes(200_000)) for number in range(3)]
    await KV(await site.start()).transaction(then=keys)
    async with site.client() as client, asyncio.timeout(20):
        kv, leaders = KV(client), Election(client, "job").observe()
        started, items = kv.watch("k2", since=0), kv.items()
        assert (await anext(started)).key == "k2"
        assert [(await anext(items)).key for _ in range(2)] == ["k0", "k1"]
        assert await anext(leaders) is None
        later = kv.watch("later", since=0, timeout=100)
        idle = asyncio.ensure_future(anext(later))
        await until(lambda: later.revision)

        group = await site.replace()
        async with await Election(group, "job").campaign(b"new") as lease:
            await kv.transaction(then=[*keys, Put("later", b"")])
            leader = await anext(leaders)
            assert leader is not None
            assert leader.token == lease.token
        for step in (idle, anext(started), anext(started), anext(items)):
            with pytest.raises(Compacted):
                await step
        await leaders.aclose()


@pytest.mark.slow_variants
@pytest.mark.parametrize("way", CONTINUED)
async def test_idempotency_key_outlasts_its_cluster(site: Site) -> None:
    first = await (await site.start()).execute(Put("k", b""), idempotency_key="a")
    group = await site.replace()
    assert not applier_of(group).sessions
    repeat = await group.execute(Put("k", b""), idempotency_key="a")
    assert (repeat, repeat.result) == (first, first.result)


@pytest.mark.slow
@pytest.mark.parametrize("way", CONTINUED)
async def test_member_that_joins_or_leaves_new_cluster_keeps_its_leases_and_revision(
    site: Site, tmp_path: Path
) -> None:
    await KV(await site.start()).put("k", b"")
    group = await site.replace()
    async with await KV(group).lease(ttl=600) as lease:
        revision = await KV(group).revision()
        options: dict[str, Any] = {"transport": site._hub.bind, "data_dir": tmp_path / "other"}
        async with Network("test", bootstrap=site.network.addresses, **options) as network:
            builder = network.groups().with_key(KEY).with_consensus_config(fast(bootstrap_delay=0))
            joined = builder.with_state_machine(KeyValue()).with_log_storage("sqlite").join()
            await joined.when().voter()
            assert await KV(joined).revision() == revision
            assert (await joined.execute(Renew(lease.id))).result
            await joined.leave()
        assert await KV(group).revision() == revision
        assert (await group.execute(Renew(lease.id))).result


async def test_collection_version_of_earlier_cluster_is_never_reached() -> None:
    versions: list[int] = []
    for _ in range(2):
        async with (
            Network("test", transport=MemoryHub().bind) as network,
            Cell.writer(network, "cell", int, key=KEY, consensus=ALONE) as cell,
        ):
            await cell.set(1)
            versions.append(await cell.when().reaches(cell.version))
            if len(versions) == 2:
                with pytest.raises(ClusterLost, match="earlier cluster"):
                    await cell.when().reaches(versions[0])
    assert versions[0] < versions[1]


@pytest.mark.slow
async def test_handles_of_member_that_outlives_its_volatile_cluster_fail() -> None:
    hub, secrets = MemoryHub(), [SecretKey.generate() for _ in range(3)]
    networks: list[Network] = []
    config = fast(bootstrap_expect=3, on_state_loss="reset")

    async def join(secret: SecretKey) -> AnyGroup:
        seeds = networks[0].addresses if networks else ()
        networks.append(Network("test", transport=hub.bind, identity=secret, bootstrap=seeds))
        await networks[-1].start()
        builder = networks[-1].groups().with_key(KEY).with_consensus_config(config)
        return builder.with_state_machine(KeyValue()).join()

    groups = [await join(each) for each in secrets]
    survivor = groups[0]
    try:
        await asyncio.gather(*(each.when().voter() for each in groups))
        lease = await Lock(survivor, "job", ttl=600).acquire()
        reached = survivor.when().committed().reaches(survivor.applied + 1000)
        appended = survivor.when().log().reaches(survivor.applied + 1000)
        hub.partition(*([each.peer] for each in secrets))
        await asyncio.gather(*(each.close() for each in networks[1:]))
        hub.heal()
        groups += [await join(each) for each in secrets[1:]]
        async with asyncio.timeout(20):
            for wait in (reached, appended):
                with pytest.raises(ClusterLost):
                    await wait
            await lease.lost()
            async with Lock(survivor, "job") as successor:
                assert successor.token > lease.token
    finally:
        await asyncio.gather(*(each.close() for each in networks))
