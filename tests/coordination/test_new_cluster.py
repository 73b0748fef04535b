"""Leases, watches, sessions and versions when another cluster replaces the one that issued them."""

import asyncio
import shutil
import time

import pytest

from mosaik import Machine, command
from mosaik.cli import main
from mosaik.collections import Cell
from mosaik.coordination import KV, Election, LeaseIsAlive, Lock, Put, watch
from mosaik.errors import ClusterLost, Compacted, LeaseLost, Rejected
from mosaik.machines import KeyValue
from mosaik.machines.key_value import GetClaim, Grant, Renew, Revoke
from mosaik.primitives.peer import SecretKey
from mosaik.state_machine.protocol.internals import internals_of
from tests.replica.snapshots.sole_voter import force_new_cluster
from tests.support.fakes import KEY, fast
from tests.support.members import AnyGroup, Member, Members, Settings
from tests.support.probes import applier_of, replica_of
from tests.waiting import until

ALONE = fast(bootstrap_expect=1, bootstrap_delay=0)
#: The ways in which a cluster gets a successor. A wiped group starts again from revision 0.
CONTINUED = ["restored", "forced"]
LATER = [*CONTINUED, "volatile"]
ALL = [*LATER, "wiped"]


class Seats(Machine, name="seats"):
    @command
    def reserve(self, seat: str) -> None:
        self.emit(seat)


@pytest.fixture(autouse=True)
def use_real_networks(members: Members) -> None:
    members.defaults.update(Settings(network={}, memory_links=True, machine=KeyValue))


@pytest.fixture
async def member(members: Members, way: str) -> Member:
    """A sole voter that has not joined yet."""
    return await members.add(consensus=ALONE, storage="memory" if way == "volatile" else "sqlite")


async def replace_cluster(member: Member, way: str) -> AnyGroup:
    """Start the next cluster at the same address. A restored or forced one has all that was written."""
    directory = member.directory
    backup, identity = directory.with_name("backup"), directory.with_name("key")
    if way == "restored":
        await member.group.backup(backup)
    await member.stop()
    if way == "forced":
        force_new_cluster(directory)
    elif way != "volatile":
        shutil.move(directory / "key", identity)
        shutil.rmtree(directory)
        directory.mkdir(mode=0o700)
        shutil.move(identity, directory / "key")
    if way == "restored":
        options = ["--data-dir", str(directory), "--new-cluster", "--yes"]
        assert main(["log", "restore", str(backup), "sqlite", *options]) == 0
    return await member.start()


@pytest.mark.slow
@pytest.mark.parametrize("way", ALL)
async def test_lease_is_lost_at_first_contact_with_next_cluster_and_is_not_alive_there(
    member: Member,
    way: str,
) -> None:
    await member.start()
    async with member.client(KeyValue()) as client:
        kv = KV(client)
        old = await kv.lease(ttl=600)
        lost = asyncio.create_task(old.lost())
        group = await replace_cluster(member, way)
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
async def test_inherited_lease_keeps_lock_and_keys_until_it_expires(
    member: Member, way: str
) -> None:
    group = await member.start()
    async with member.client(KeyValue()) as client:
        lasting = await Lock(client, "lasting", ttl=600).acquire()
        await KV(group).put("attached", b"", lease=lasting)
        started = time.monotonic()
        brief = await Lock(client, "brief", ttl=0.5).acquire()
        await group.snapshot()
        group = await replace_cluster(member, way)
        await group.snapshot()
        group = await member.restart()

        assert not (await group.execute(Renew(lasting.id))).result
        assert not (await group.execute(Revoke(lasting.id))).result
        assert await group.query(GetClaim(lasting.id)) is None
        assert (await Lock(group, "lasting").state()).holder is not None
        assert await KV(group).get("attached") is not None
        async with Lock(group, "brief", timeout=20) as successor:
            assert time.monotonic() - started >= brief.ttl
            assert successor.token > brief.token


@pytest.mark.slow
@pytest.mark.parametrize("way", LATER)
async def test_revisions_start_above_wall_clock_and_earlier_ones_are_compacted(
    member: Member, way: str
) -> None:
    group = await member.start(machine=Seats)
    await group.execute(Seats.reserve("old"))
    saved = (await anext(watch(group, since=0))).revision
    now = time.time_ns() // 1000
    group = await replace_cluster(member, way)
    await group.execute(Seats.reserve("new"))
    with pytest.raises(Compacted, match="earlier cluster"):
        await anext(watch(group, since=saved))
    history = internals_of(replica_of(group).machine).event_history
    assert history is not None
    assert history.compacted > max(saved, now)
    assert (await anext(watch(group, since=history.compacted))).key == "new"
    if way in CONTINUED:
        with pytest.raises(Compacted):
            await anext(watch(group, since=0))


@pytest.mark.slow_variants
@pytest.mark.parametrize("way", ["volatile", "wiped"])
async def test_reads_of_a_client_do_not_continue_in_next_cluster(member: Member, way: str) -> None:
    keys = [Put(f"k{number}", bytes(200_000)) for number in range(3)]
    await KV(await member.start()).transaction(then=keys)
    async with member.client(KeyValue()) as client, asyncio.timeout(20):
        kv, leaders = KV(client), Election(client, "job").observe()
        started, items = kv.watch("k2", since=0), kv.items()
        assert (await anext(started)).key == "k2"
        assert [(await anext(items)).key for _ in range(2)] == ["k0", "k1"]
        assert await anext(leaders) is None
        later = kv.watch("later", since=0, timeout=100)
        idle = asyncio.ensure_future(anext(later))
        await until(lambda: later.revision)

        group = await replace_cluster(member, way)
        async with await Election(group, "job").campaign(b"new") as lease:
            await kv.transaction(then=[*keys, Put("later", b"")])
            leader = await anext(leaders)
            assert leader is not None
            assert leader.token == lease.token
        for step in (idle, anext(started), anext(started), anext(items)):
            with pytest.raises(Compacted):
                await step
        await leaders.aclose()


@pytest.mark.slow
@pytest.mark.parametrize("way", CONTINUED)
async def test_idempotency_key_outlasts_its_cluster(member: Member, way: str) -> None:
    first = await (await member.start()).execute(Put("k", b""), idempotency_key="a")
    group = await replace_cluster(member, way)
    assert not applier_of(group).sessions
    repeat = await group.execute(Put("k", b""), idempotency_key="a")
    assert (repeat, repeat.result) == (first, first.result)


@pytest.mark.slow
@pytest.mark.parametrize("way", CONTINUED)
async def test_member_that_joins_or_leaves_new_cluster_keeps_its_leases_and_revision(
    member: Member, way: str, members: Members
) -> None:
    await KV(await member.start()).put("k", b"")
    group = await replace_cluster(member, way)
    async with await KV(group).lease(ttl=600) as lease:
        revision = await KV(group).revision()
        other = await members.join(consensus=fast(bootstrap_delay=0))
        await other.group.when().voter()
        assert await KV(other.group).revision() == revision
        assert (await other.group.execute(Renew(lease.id))).result
        await other.group.leave()
        await other.stop()
        assert await KV(group).revision() == revision
        assert (await group.execute(Renew(lease.id))).result


async def test_collection_version_of_earlier_cluster_is_never_reached(members: Members) -> None:
    versions: list[int] = []
    for _ in range(2):
        member = await members.add(directory=None)
        async with Cell.writer(member.network, "cell", int, key=KEY, consensus=ALONE) as cell:
            await cell.set(1)
            versions.append(await cell.when().reaches(cell.version))
            if len(versions) == 2:
                with pytest.raises(ClusterLost, match="earlier cluster") as lost:
                    await cell.when().reaches(versions[0])
                assert not lost.value.is_in_doubt
        await member.stop()
    assert versions[0] < versions[1]


@pytest.mark.slow
async def test_handles_of_member_that_outlives_its_volatile_cluster_fail(members: Members) -> None:
    hub, config = members.world.hub, fast(bootstrap_expect=3, on_state_loss="reset")
    members.defaults.update(Settings(consensus=config, directory=None, storage=None))
    for _ in range(3):
        await members.join(network={"identity": SecretKey.generate()})
    survivor = members[0].group
    await asyncio.gather(*(each.when().voter() for each in members.groups))
    lease = await Lock(survivor, "job", ttl=600).acquire()
    reached = survivor.when().committed().reaches(survivor.applied + 1000)
    appended = survivor.when().log().reaches(survivor.applied + 1000)
    hub.partition(*([each.peer] for each in members))
    await asyncio.gather(*(each.stop() for each in members[1:]))
    hub.heal()
    for each in members[1:]:
        await each.open()
        each.join()
    async with asyncio.timeout(20):
        for wait in (reached, appended):
            with pytest.raises(ClusterLost) as lost:
                await wait
            assert not lost.value.is_in_doubt
        await lease.lost()
        async with Lock(survivor, "job") as successor:
            assert successor.token > lease.token
