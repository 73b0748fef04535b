"""A member that a majority has outvoted keeps voting, and lets no state out. No other member is fenced."""

import asyncio
from dataclasses import dataclass, make_dataclass
from pathlib import Path
from typing import Annotated, Any

import pytest
from msgspec.structs import replace

from mosaik import Consistency, Machine, Since, command, errors
from mosaik.admin.backup import back_up_store
from mosaik.admin.force_new.plan import make_plan
from mosaik.admin.inspect import inspect_store
from mosaik.admin.repair import repair_stores
from mosaik.admin.reset import apply_reset, plan_reset
from mosaik.admin.restore import restore_store
from mosaik.collections import Dict
from mosaik.machines import Counter
from mosaik.replica.snapshots import digests
from mosaik.state_machine.protocol.events import EventRequest
from mosaik.storage.backup.checked import check_backup
from tests.etcd.support import Failed, connect, etcd_address, form_voters, with_front
from tests.replica.snapshots.sole_voter import ONE, VALUE, files
from tests.support.fakes import KEY, fast
from tests.support.members import AnyGroup, Member, Members, Settings
from tests.support.probes import driver_of, replica_of, requests_of
from tests.waiting import until

CONFIG = fast(bootstrap_expect=3, forward_timeout=10, query_timeout=10)
DURABLE = Settings(network={}, memory_links=True, consensus=CONFIG, snapshots={"keep": 1})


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


async def rejoin(member: Member) -> AnyGroup:
    """Start a stopped member without waiting: it may be fenced or lack a quorum."""
    await member.open()
    return member.join()


async def form_with_fenced(members: Members, storage: str = "sqlite") -> None:
    """Start three counters at 1, except that member 0 has a snapshot with 7."""
    await members.form(3, DURABLE, storage=storage)
    odd, healthy, _ = members
    await odd.group.execute(ONE)
    odd.machine._value = 7
    await odd.group.snapshot()
    await until(lambda: is_fenced(odd.group))
    await healthy.group.execute(Counter.Increment(0))


def url_in(directory: Path) -> str:
    return f"sqlite://{directory}/sqlite.db"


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
    members: Members, tmp_path: Path
) -> None:
    leader, *_ = await members.form(3, DURABLE)
    odd = leader.group
    async with leader.client(Counter()) as client:
        await client.execute(ONE)
        machine_of(odd)._value = 7
        await until(lambda: is_fenced(odd))
        assert await client.query(VALUE, Consistency.WEAK) == 1
        assert (await client.execute(ONE)).result == 2
    async with leader.client(Counter()) as client:
        assert await client.query(VALUE, Consistency.WEAK) == 2
    await until(lambda: not odd.is_leader)
    await assert_serves_nothing(odd, tmp_path)
    assert [*filter(is_fenced, members.groups)] == [odd]
    assert not files(leader.directory)


@pytest.mark.slow
@pytest.mark.parametrize("storage", ["sqlite", "lmdb", "rocksdb"])
async def test_fence_outlasts_restart_and_member_votes_until_reset(
    members: Members, tmp_path: Path, storage: str
) -> None:
    await form_with_fenced(members, storage)
    kept = files(members[0].directory)
    await members[0].stop()
    await members[1].group.execute(ONE)
    for n in (1, 2):
        await members[n].group.query(VALUE)
        await members[n].group.snapshot()
    await members[2].stop()
    odd = await rejoin(members[0])
    assert (await members[1].group.execute(ONE)).result == 3
    await assert_serves_nothing(odd, tmp_path)
    assert {*kept} <= {*files(members[0].directory)}

    await members[1].stop()  # Only the fenced member can now pass on the last command.
    assert await (await rejoin(members[2])).when().online()
    assert await members[2].group.query(VALUE) == 3
    await until(lambda: members[2].group.is_leader)

    await rejoin(members[1])
    await members[0].stop()
    await asyncio.to_thread(
        lambda: [*apply_reset(plan_reset(storage, data_dir=members[0].directory))]
    )
    await members[0].start()
    assert await members[0].group.query(VALUE) == 3


@pytest.mark.slow
async def test_lost_snapshot_is_not_replaced_from_fenced_member(members: Members) -> None:
    await members.form(3, DURABLE)
    groups = members.groups
    await groups[1].execute(ONE)
    await groups[1].snapshot()
    await groups[0].query(VALUE)
    machine_of(groups[0])._value = 7
    await groups[0].snapshot()
    await until(lambda: is_fenced(groups[0]))
    await asyncio.gather(members[1].stop(), members[2].stop())
    await members[0].stop()
    for file in files(members[1].directory):
        file.unlink()
    await asyncio.to_thread(
        repair_stores, [url_in(members[0].directory), url_in(members[1].directory)], lambda _: None
    )
    assert not files(members[1].directory)
    await rejoin(members[0])
    needy = await rejoin(members[1])
    await until(lambda: replica_of(needy).state.leader.value is not None)
    await asyncio.sleep(2)
    assert not files(members[1].directory)
    await rejoin(members[2])
    await needy.when().online()
    assert await needy.query(VALUE) == 1


@pytest.mark.slow
async def test_fenced_store_is_served_only_after_restore_as_new_cluster(
    members: Members, tmp_path: Path
) -> None:
    await form_with_fenced(members)
    await members.stop()

    def restore() -> None:
        with pytest.raises(errors.ConfigError, match="fenced"):
            make_plan([url_in(members[0].directory)])
        backup = back_up_store("sqlite", tmp_path / "backup", data_dir=members[0].directory)
        contents = check_backup(backup.path)
        for n, new in (3, []), (4, [backup.logs[0].identity.group]):
            restore_store(contents, "sqlite", data_dir=tmp_path / str(n), new_clusters=new)
        assert inspect_store(url_in(tmp_path / "3")).logs[0].fenced

    await asyncio.to_thread(restore)
    restored = await members.start(directory=tmp_path / "4")
    assert await restored.group.query(VALUE) == 7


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
async def test_command_that_only_fenced_state_accepts_stops_no_member(members: Members) -> None:
    await members.form(3, DURABLE, machine=Stock)
    odd, healthy, _ = members.groups
    tamper(odd, count=5)
    await until(lambda: is_fenced(odd) and not odd.is_leader)
    for _ in range(2):
        with pytest.raises(errors.CommandFailed):
            await healthy.execute(Stock.share())
        await members[0].stop()
        await rejoin(members[0])
        await asyncio.sleep(1)
    assert (await healthy.execute(Stock.add())).result == 1


@pytest.mark.slow
async def test_commands_in_flight_end_without_result(members: Members) -> None:
    await members.form(3, DURABLE)
    odd, *_ = members.groups
    await members[1].stop()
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
async def test_etcd_port_and_watches_end(members: Members) -> None:
    await form_voters(members, 3, with_front())
    odd = members[0]
    async with connect(etcd_address(odd)) as client:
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
async def test_collection_refuses_local_reads(members: Members) -> None:
    for _ in range(3):
        await members.add(DURABLE)
    odd, healthy, _ = handles = [
        Dict.writer(each.network, "d", str, int, key=KEY, consensus=CONFIG, storage="memory")
        for each in members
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
    members: Members, caplog: pytest.LogCaptureFixture, voters: int, count: int, wrong: list[int]
) -> None:
    config = fast(bootstrap_expect=voters, max_voters=voters)
    await members.form(voters, DURABLE, consensus=config)
    for _ in range(voters, count):
        await members.start()
    groups = members.groups
    # They diverge at a new index. At the current one, the voters may have agreed already.
    for n in wrong:
        machine_of(groups[n]).apply = Counter().apply
    await groups[0].execute(ONE)
    await until(lambda: caplog.text.count("differ at index") > 10 * count)
    assert not any(map(is_fenced, groups))


@pytest.mark.slow
async def test_member_with_renamed_class_is_not_fenced(members: Members) -> None:
    def shelf(name: str) -> Any:
        item: Any = make_dataclass(name, [("size", int)], frozen=True)

        class Shelf(Machine, name="shelf"):
            __annotations__ = {"items": list.__class_getitem__(item)}
            items = list[Any]()

            @command
            def put(self) -> None:
                self.items.append(item(1))

        return Shelf()

    for name in ("Box", "Box", "Crate"):
        await members.add(DURABLE, machine=shelf(name))
    await members.form(3)
    groups = members.groups
    put: Any = machine_of(groups[0]).__class__.put()
    await groups[0].execute(put)
    await asyncio.sleep(2)
    assert len(machine_of(groups[2]).items) == 1
    assert not any(map(is_fenced, groups))


@pytest.mark.slow
async def test_upgrade_that_extends_emitted_record_fences_no_member(members: Members) -> None:
    def shop(version: int) -> Any:
        fields: list[Any] = [("size", int), ("note", Annotated[str, Since(2)], "")]
        order: Any = make_dataclass("Order", fields[:version], frozen=True)

        class Shop(Machine, name="shop", version=version, events=[order]):
            count: int = 0

            @command
            def place(self) -> None:
                self.emit("placed", order(1))

        return Shop()

    await members.form(3, DURABLE, machine=lambda: shop(1))
    await members[0].group.execute(machine_of(members[0].group).__class__.place())
    await members[0].group.snapshot()  # The others will take the event from their logs.
    for member in members:
        await member.restart(machine=shop(2))
    await asyncio.sleep(2)
    assert not any(map(is_fenced, members.groups))
    tamper(members[0].group, count=5)
    await until(lambda: is_fenced(members[0].group))


class Bell(Machine, name="bell"):
    rings: int = 0

    @command
    def ring(self) -> None:
        self.emit("rang", 1)


async def restart_from_snapshots(members: Members, machine: type[Bell]) -> None:
    await members.form(3, DURABLE, machine=machine)
    await members[0].group.execute(machine.ring())
    runners = [machine_of(each)._mosaik_runner for each in members.groups]
    await until(lambda: all(each.history.revision for each in runners))
    for member in members:
        await member.group.snapshot()
        await member.restart()


def alter_newest_event(group: AnyGroup) -> None:
    events = machine_of(group)._mosaik_runner.history._events
    events[-1] = replace(events[-1], value=b"\x02")


@pytest.mark.slow
async def test_member_whose_events_differ_is_fenced(members: Members) -> None:
    await restart_from_snapshots(members, Bell)
    alter_newest_event(members[0].group)
    await until(lambda: is_fenced(members[0].group))
    assert not any(is_fenced(members[n].group) for n in (1, 2))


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
    members: Members,
) -> None:
    await members.form(3, DURABLE, machine=Accounts)
    await members[0].group.execute(Accounts.sign_up(1))
    await members[0].group.snapshot()
    await members[0].restart()
    await members[0].group.execute(Accounts.sign_up(2))
    await asyncio.sleep(2)
    await asyncio.gather(*(it.snapshot() for it in members.groups))
    await asyncio.sleep(2)
    assert not any(map(is_fenced, members.groups))
    tamper(members[0].group, plans={1: Plan(["other"]), 2: FREE})
    await until(lambda: is_fenced(members[0].group))
