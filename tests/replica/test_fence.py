"""A member that a majority has outvoted keeps voting, and lets no state out. No other member is fenced."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass, make_dataclass
from pathlib import Path
from typing import Annotated, Any

import pytest
import pytest_asyncio
from msgspec.structs import replace

from mosaik import Client, Consistency, Machine, Network, Since, SnapshotPolicy, command, errors
from mosaik.admin.backup import back_up_store
from mosaik.admin.force_new.plan import make_plan
from mosaik.admin.inspect import inspect_store
from mosaik.admin.repair import repair_stores
from mosaik.admin.reset import apply_reset, plan_reset
from mosaik.admin.restore import restore_store
from mosaik.collections import Dict
from mosaik.machines import Counter, StateMachine
from mosaik.replica.snapshots import digests
from mosaik.state_machine.protocol.events import EventRequest
from mosaik.storage.backup.checked import check_backup
from mosaik.transport.memory import MemoryHub
from tests.etcd.support import Failed, connect, members
from tests.replica.snapshots.harness import ONE, VALUE, AnyGroup, files
from tests.support.fakes import KEY, fast
from tests.support.probes import driver_of, replica_of, requests_of
from tests.waiting import until


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(digests, "CHECK_INTERVAL", 0.2)
    monkeypatch.setattr(digests, "_IDLE_INTERVAL", 0.4)
    monkeypatch.setattr(digests, "_PAUSE_FACTOR", 0)


def is_fenced(group: AnyGroup) -> bool:
    return bool(replica_of(group).state.fenced.value)


def machine_of(group: AnyGroup) -> Any:
    return replica_of(group).machine


def tamper(group: AnyGroup, **attributes: object) -> None:
    """Change the rows of one member's `Machine`, as a fault of its memory would."""
    runner = machine_of(group)._mosaik_runner
    runner.rows = runner.rows_with(attributes)


class Cluster:
    def __init__(self, root: Path) -> None:
        self.root = root
        self.hub = MemoryHub()
        self.networks: dict[int, Network] = {}
        self.groups: dict[int, AnyGroup] = {}
        self.storage = "sqlite"
        self.config = fast(bootstrap_expect=3, forward_timeout=10, query_timeout=10)

    async def network(self, n: int) -> Network:
        others = [address for each in self.networks.values() for address in each.addresses]
        self.networks[n] = Network(
            "test", data_dir=self.root / str(n), transport=self.hub.bind, bootstrap=others
        )
        await self.networks[n].start()
        return self.networks[n]

    async def start(self, n: int, machine: StateMachine[Any, Any, Any] | None = None) -> AnyGroup:
        stage = (await self.network(n)).groups().with_key(KEY).with_consensus_config(self.config)
        stage = stage.with_snapshots(SnapshotPolicy(keep=1))
        self.groups[n] = (
            stage.with_state_machine(machine or Counter()).with_log_storage(self.storage).join()
        )
        return self.groups[n]

    async def form(self, *machines: StateMachine[Any, Any, Any]) -> list[AnyGroup]:
        groups = [await self.start(*each) for each in enumerate(machines)]
        for group in groups:
            await group.when().online()
        return groups

    async def form_with_fenced(self) -> list[AnyGroup]:
        """Start three counters at 1, except that member 0 has a snapshot with 7."""
        groups = await self.form(Counter(), Counter(), Counter())
        await groups[0].execute(ONE)
        machine_of(groups[0])._value = 7
        await groups[0].snapshot()
        await until(lambda: is_fenced(groups[0]))
        await groups[1].execute(Counter.Increment(0))
        return groups

    async def stop(self, *numbers: int) -> None:
        await asyncio.gather(*(self.networks.pop(n).close() for n in numbers))

    def url(self, n: int | str) -> str:
        return f"sqlite://{self.root}/{n}/sqlite.db"


@pytest_asyncio.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    cluster = Cluster(tmp_path)
    yield cluster
    await cluster.stop(*cluster.networks)


async def assert_serves_nothing(group: AnyGroup, directory: Path) -> None:
    for consistency in Consistency:
        with pytest.raises(errors.QueryOffline, match="fenced"):
            await group.query(VALUE, consistency)
    for submit in (group.execute, group.feed):
        with pytest.raises(errors.Offline, match="fenced"):
            await submit(ONE)
    with pytest.raises(errors.SnapshotUnavailable, match="fenced"):
        await group.snapshot()
    with pytest.raises(errors.StorageUnavailable, match="fenced"):
        await group.backup(directory / "backup")
    report = await group.inspect()
    assert not report.online
    assert any(it.code == "diverged" and "fenced" in it.message for it in report.problems)


async def test_leader_without_snapshots_is_fenced_by_time_and_its_client_moves(
    cluster: Cluster,
) -> None:
    groups = await cluster.form(Counter(), Counter(), Counter())
    n, odd = next((n, group) for n, group in enumerate(groups) if group.is_leader)
    options: Any = {
        "key": KEY,
        "bootstrap": cluster.networks[n].addresses,
        "transport": cluster.hub.bind,
    }
    async with Client("test", machine=Counter(), **options) as client:
        await client.execute(ONE)
        machine_of(odd)._value = 7
        await until(lambda: is_fenced(odd))
        assert await client.query(VALUE, Consistency.WEAK) == 1
        assert (await client.execute(ONE)).result == 2
    async with Client("test", machine=Counter(), **options) as client:
        assert await client.query(VALUE, Consistency.WEAK) == 2
    await until(lambda: not odd.is_leader)
    await assert_serves_nothing(odd, cluster.root)
    assert [*filter(is_fenced, groups)] == [odd]
    assert not files(cluster.root / str(n))


@pytest.mark.slow
@pytest.mark.parametrize("storage", ["sqlite", "lmdb", "rocksdb"])
async def test_fence_outlasts_restart_and_member_votes_until_reset(
    cluster: Cluster, storage: str
) -> None:
    cluster.storage = storage
    await cluster.form_with_fenced()
    kept = files(cluster.root / "0")
    await cluster.stop(0)
    await cluster.groups[1].execute(ONE)
    for n in (1, 2):
        await cluster.groups[n].query(VALUE)
        await cluster.groups[n].snapshot()
    await cluster.stop(2)
    odd = await cluster.start(0)
    assert (await cluster.groups[1].execute(ONE)).result == 3
    await assert_serves_nothing(odd, cluster.root)
    assert {*kept} <= {*files(cluster.root / "0")}

    await cluster.stop(1)  # Only the fenced member can now pass on the last command.
    assert await (await cluster.start(2)).when().online()
    assert await cluster.groups[2].query(VALUE) == 3
    await until(lambda: cluster.groups[2].is_leader)

    await cluster.start(1)
    await cluster.stop(0)
    await asyncio.to_thread(
        lambda: [*apply_reset(plan_reset(storage, data_dir=cluster.root / "0"))]
    )
    await (await cluster.start(0)).when().online()
    assert await cluster.groups[0].query(VALUE) == 3


@pytest.mark.slow
async def test_lost_snapshot_is_not_replaced_from_fenced_member(cluster: Cluster) -> None:
    groups = await cluster.form(Counter(), Counter(), Counter())
    await groups[1].execute(ONE)
    await groups[1].snapshot()
    await groups[0].query(VALUE)
    machine_of(groups[0])._value = 7
    await groups[0].snapshot()
    await until(lambda: is_fenced(groups[0]))
    await cluster.stop(1, 2)
    await cluster.stop(0)
    for file in files(cluster.root / "1"):
        file.unlink()
    await asyncio.to_thread(repair_stores, [cluster.url(0), cluster.url(1)], lambda _: None)
    assert not files(cluster.root / "1")
    await cluster.start(0)
    needy = await cluster.start(1)
    await until(lambda: replica_of(needy).state.leader.value is not None)
    await asyncio.sleep(2)
    assert not files(cluster.root / "1")
    await cluster.start(2)
    await needy.when().online()
    assert await needy.query(VALUE) == 1


@pytest.mark.slow
async def test_fenced_store_is_served_only_after_restore_as_new_cluster(cluster: Cluster) -> None:
    await cluster.form_with_fenced()
    await cluster.stop(0, 1, 2)

    def restore() -> None:
        with pytest.raises(errors.ConfigError, match="fenced"):
            make_plan([cluster.url(0)])
        backup = back_up_store("sqlite", cluster.root / "backup", data_dir=cluster.root / "0")
        contents = check_backup(backup.path)
        for n, new in (3, []), (4, [backup.logs[0].identity.group]):
            restore_store(contents, "sqlite", data_dir=cluster.root / str(n), new_clusters=new)
        assert inspect_store(cluster.url(3)).logs[0].fenced

    await asyncio.to_thread(restore)
    await (await cluster.start(4)).when().online()
    assert await cluster.groups[4].query(VALUE) == 7


class Stock(Machine, name="stock"):
    count: int = 0

    @command
    def share(self) -> int:
        return 10 // self.count

    @command
    def add(self) -> int:
        self.count += 1
        return self.count


@pytest.mark.slow
async def test_command_that_only_fenced_state_accepts_stops_no_member(cluster: Cluster) -> None:
    odd, healthy, _ = await cluster.form(Stock(), Stock(), Stock())
    tamper(odd, count=5)
    await until(lambda: is_fenced(odd) and not odd.is_leader)
    for _ in range(2):
        with pytest.raises(errors.CommandFailed):
            await healthy.execute(Stock.share())
        await cluster.stop(0)
        await cluster.start(0, Stock())
        await asyncio.sleep(1)
    assert (await healthy.execute(Stock.add())).result == 1


@pytest.mark.slow
async def test_commands_in_flight_end_without_result(cluster: Cluster) -> None:
    odd, *_ = await cluster.form(Counter(), Counter(), Counter())
    await cluster.stop(1)
    sent = odd.execute(ONE)
    while not requests_of(odd)._in_flight.count:
        await asyncio.sleep(0)
    queued = odd.execute(ONE)
    driver_of(odd).fence.engage(1)
    with pytest.raises(errors.OutcomeUnknown, match="fenced"):
        await sent
    with pytest.raises(errors.Offline, match="fenced"):
        await queued


@pytest.mark.slow
async def test_etcd_port_and_watches_end(tmp_path: Path) -> None:
    async with members(tmp_path, 3) as (odd, *_), connect(odd.address) as client:
        put = await client.call("Put", key=b"a", value=b"1")
        stream = client.open("Watch")
        await stream.send(create_request={"key": b"a"})
        await stream.receive()
        machine_of(odd.group)._store.quota += 1
        with pytest.raises(errors.QueryOffline, match="fenced"):
            await odd.group.read_events(EventRequest("a", since=put.header.revision, wait=5))
        with pytest.raises(Failed):
            await stream.receive()
        with pytest.raises(Failed, match="fenced"):
            await client.call("Range", key=b"a", serializable=True)


@pytest.mark.slow
async def test_collection_refuses_local_reads(cluster: Cluster) -> None:
    odd, healthy, _ = handles = [
        Dict.writer(await cluster.network(n), "d", str, int, key=KEY, consensus=cluster.config)
        for n in range(3)
    ]
    await odd.when().online()
    await odd.insert("a", 1)
    machine_of(odd.group).visible.version += 1
    await until(lambda: is_fenced(odd.group))
    for read in (lambda: odd["a"], lambda: len(odd), lambda: [*odd.items()], lambda: "a" in odd):
        with pytest.raises(errors.QueryOffline, match="fenced"):
            read()
    assert "fenced" in repr(odd)
    assert healthy["a"] == 1
    await asyncio.gather(*(each.close() for each in handles))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("voters", "count", "wrong"), [(1, 2, [0]), (2, 2, [0]), (4, 4, [0, 1]), (2, 4, [0, 2, 3])]
)
async def test_no_member_is_fenced_without_majority_of_two_voters(
    cluster: Cluster, caplog: pytest.LogCaptureFixture, voters: int, count: int, wrong: list[int]
) -> None:
    cluster.config = fast(bootstrap_expect=voters, max_voters=voters)
    groups = await cluster.form(*(Counter() for _ in range(voters)))
    for n in range(voters, count):
        groups.append(await cluster.start(n))
        await groups[n].when().online()
    # They diverge at a new index. At the current one, the voters may have agreed already.
    for n in wrong:
        machine_of(groups[n]).apply = Counter().apply
    await groups[0].execute(ONE)
    await until(lambda: caplog.text.count("differ at index") > 10 * count)
    assert not any(map(is_fenced, groups))


@pytest.mark.slow
async def test_member_with_renamed_class_is_not_fenced(cluster: Cluster) -> None:
    def shelf(name: str) -> Any:
        item: Any = make_dataclass(name, [("size", int)], frozen=True)

        class Shelf(Machine, name="shelf"):
            __annotations__ = {"items": list.__class_getitem__(item)}
            items = list[Any]()

            @command
            def put(self) -> None:
                self.items.append(item(1))

        return Shelf()

    groups = await cluster.form(shelf("Box"), shelf("Box"), shelf("Crate"))
    put: Any = machine_of(groups[0]).__class__.put()
    await groups[0].execute(put)
    await asyncio.sleep(2)
    assert len(machine_of(groups[2]).items) == 1
    assert not any(map(is_fenced, groups))


@pytest.mark.slow
async def test_upgrade_that_extends_emitted_record_fences_no_member(cluster: Cluster) -> None:
    def shop(version: int) -> Any:
        fields: list[Any] = [("size", int), ("note", Annotated[str, Since(2)], "")]
        order: Any = make_dataclass("Order", fields[:version], frozen=True)

        class Shop(Machine, name="shop", version=version, events=[order]):
            count: int = 0

            @command
            def place(self) -> None:
                self.emit("placed", order(1))

        return Shop()

    await cluster.form(shop(1), shop(1), shop(1))
    groups = cluster.groups
    await groups[0].execute(machine_of(groups[0]).__class__.place())
    await groups[0].snapshot()  # The others will take the event from their logs.
    for n in range(3):
        await cluster.stop(n)
        await (await cluster.start(n, shop(2))).when().online()
    await asyncio.sleep(2)
    assert not any(map(is_fenced, groups.values()))
    tamper(groups[0], count=5)
    await until(lambda: is_fenced(groups[0]))


class Bell(Machine, name="bell"):
    rings: int = 0

    @command
    def ring(self) -> None:
        self.emit("rang", 1)


async def restart_from_snapshots(cluster: Cluster, machine: type[Bell]) -> None:
    await cluster.form(machine(), machine(), machine())
    await cluster.groups[0].execute(machine.ring())
    runners = [machine_of(each)._mosaik_runner for each in cluster.groups.values()]
    await until(lambda: all(each.history.revision for each in runners))
    for n in range(3):
        await cluster.groups[n].snapshot()
        await cluster.stop(n)
        await (await cluster.start(n, machine())).when().online()


def alter_newest_event(group: AnyGroup) -> None:
    events = machine_of(group)._mosaik_runner.history._events
    events[-1] = replace(events[-1], value=b"\x02")


async def test_member_whose_events_differ_is_fenced(cluster: Cluster) -> None:
    await restart_from_snapshots(cluster, Bell)
    alter_newest_event(cluster.groups[0])
    await until(lambda: is_fenced(cluster.groups[0]))
    assert not any(is_fenced(cluster.groups[n]) for n in (1, 2))


@dataclass(frozen=True)
class Plan:
    features: list[str]


FREE = Plan(["mail"])


class Accounts(Machine, name="accounts"):
    plans: dict[int, Plan] = {}

    @command
    def sign_up(self, account: int) -> None:
        self.plans[account] = FREE


@pytest.mark.slow
async def test_restored_member_with_stored_constant_is_fenced_only_for_other_values(
    cluster: Cluster,
) -> None:
    await cluster.form(Accounts(), Accounts(), Accounts())
    groups = cluster.groups
    await groups[0].execute(Accounts.sign_up(1))
    await groups[0].snapshot()
    await cluster.stop(0)
    await (await cluster.start(0, Accounts())).when().online()
    await groups[0].execute(Accounts.sign_up(2))
    await asyncio.sleep(2)
    await asyncio.gather(*(it.snapshot() for it in groups.values()))
    await asyncio.sleep(2)
    assert not any(map(is_fenced, groups.values()))
    tamper(groups[0], plans={1: Plan(["other"]), 2: FREE})
    await until(lambda: is_fenced(groups[0]))
