"""The status measures each limit that fills up over time, and warns before it is reached."""

import asyncio
import os
import sys
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path
from unittest.mock import Mock

import pytest

from mosaik import Machine, Table, backfill, command, errors
from mosaik._system.limits import count_open_files
from mosaik.cli.cluster.status import _find_obstacle
from mosaik.config import ClientsSection
from mosaik.coordination import KV
from mosaik.groups import LimitReport, manager
from mosaik.machines import Counter
from mosaik.machines.key_value import KeyValue
from mosaik.machines.machine.declarations import schedule
from mosaik.primitives.machine_spec import machine_spec_codec
from mosaik.primitives.peer import SecretKey
from mosaik.protocol.reports import limits
from mosaik.protocol.reports.background import BACKGROUND_PROBLEMS
from mosaik.services.server import acceptor
from tests.client.settings import serving_with
from tests.etcd.support import connect, etcd_address, with_front
from tests.groups.upgrades.support import on_sqlite
from tests.monitoring.metrics import registry_of
from tests.support.members import SERVING, AnyGroup, Members
from tests.support.probes import applier_of, replica_of, report_of
from tests.waiting import until


@pytest.fixture(autouse=True)
def _measure_each_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "_MAX_AGE", 0)


class Reminders(Machine, name="reminders", version=3):
    notes: Table[int, str]

    @command
    def remind(self, number: int, text: str) -> None:
        self.schedule(Reminders.note(number, text), after=3600, key=str(number))

    @command
    def forget(self, number: int) -> None:
        self.cancel(str(number))

    @command
    def note(self, number: int, text: str) -> None:
        self.notes[number] = text

    @command
    def start_check(self) -> None:
        self.context.start(Reminders.check(), key="check")

    @backfill(over="notes")
    def check(self, key: int, row: str) -> None:
        raise ValueError(key, row)


def usage(group: AnyGroup, name: str) -> tuple[int, int]:
    (found,) = (each for each in report_of(group).limits if each.name == name)
    return found.used, found.limit


def warned(group: AnyGroup) -> str:
    found = report_of(group).problems
    return " ".join(each.message for each in found if each.code == "limit_nearly_reached")


@pytest.mark.slow
async def test_status_warns_of_timers_before_a_command_fails_and_until_they_are_gone(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(schedule, "MAX_SCHEDULED_BYTES", 105_000)
    member = await members.start(SERVING, machine=Reminders)
    group = member.group
    warnings: list[bool] = []
    for number in range(10):
        await group.execute(Reminders.remind(number, "x" * 10_000))
        warnings.append("(timer_bytes)" in warned(group))
    assert warnings == [False] * 8 + [True] * 2
    with pytest.raises(errors.CommandFailed, match="limit"):
        await group.execute(Reminders.remind(10, "x" * 10_000))
    value = registry_of(member.network).get_sample_value
    labels = {"group": group.id.short, "limit": "timer_bytes"}
    exported = value("mosaik_limit_used", labels), value("mosaik_limit_max", labels)
    assert exported == usage(group, "timer_bytes")
    assert value("mosaik_limit_used", {"group": "", "limit": "groups"}) == 1
    await group.execute_many([Reminders.forget(0), Reminders.forget(1)])
    assert not warned(group)


async def test_report_measures_backfills_schema_versions_and_revocations(members: Members) -> None:
    member = await members.start(SERVING, machine=Reminders)
    group = member.group
    await group.execute_many([Reminders.note(1, ""), Reminders.start_check()])
    async with member.operator() as operator:
        await operator.revoke("web")
    spec = machine_spec_codec.encode(applier_of(group).machine_spec)
    names = "backfills", "schema_bytes", "machine_versions", "revoked_names"
    assert [usage(group, name)[0] for name in names] == [1, len(spec), 3, 1]


async def test_quota_warns_before_it_is_reached(members: Members) -> None:
    group = (await members.start(SERVING, machine=KeyValue)).group
    kv = KV(group)
    await kv.set_quota(10_000)
    codes: list[list[str]] = []
    for key, size in ("a", 7000), ("b", 1000), ("c", 2000):
        await kv.put(key, bytes(size))
        codes.append([each.code for each in (await group.inspect()).problems])
    assert codes == [[], ["limit_nearly_reached"], ["quota_reached"]]
    obstacle = _find_obstacle(await group.inspect(), 1, 0)
    assert obstacle is None, "a rolling restart brings more memory"


async def test_status_warns_of_clients_and_counts_those_of_one_identity(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    shared = SecretKey.generate()
    member = await members.start(serving_with(ClientsSection(max_clients=5)))
    async with AsyncExitStack() as stack:
        for identity in (shared, shared, None, None):
            assert not warned(member.group)
            client = await stack.enter_async_context(member.client(Counter(), identity=identity))
            await client.execute(Counter.Increment(1))
        assert "at 4 of 5 (clients)" in warned(member.group)
        assert usage(member.group, "identity_connections")[0] == 2
        monkeypatch.setattr(acceptor, "open_files_limit", lambda: 8)
        assert usage(member.group, "clients") == (4, 4)


async def test_node_that_serves_no_clients_has_no_warning(members: Members) -> None:
    member = await members.start(serving_with(ClientsSection(max_clients=0)))
    assert not warned(member.group)


async def test_status_warns_of_the_watches_of_one_client(members: Members) -> None:
    member = await members.start(serving_with(ClientsSection(max_requests=10)), machine=KeyValue)
    async with member.client(KeyValue()) as client:
        kv = KV(client)
        waits = [asyncio.ensure_future(anext(kv.watch(f"a/{n}", since=0))) for n in range(4)]
        await until(lambda: "at 4 of 5 (client_watches)" in warned(member.group))
        for number in range(4):
            await kv.put(f"a/{number}", b"")
        await asyncio.gather(*waits)


@pytest.mark.skipif(sys.platform == "win32", reason="Windows does not list open files")
async def test_status_warns_of_open_files(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.start(SERVING)
    most = 2 * (count_open_files() or 0)
    monkeypatch.setattr(manager, "open_files_limit", lambda: most)
    assert not warned(member.group)
    with ExitStack() as opened:
        for _ in range(most // 2):
            opened.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        assert "(open_files)" in warned(member.group)


async def test_report_measures_the_etcd_port(members: Members) -> None:
    node = await members.start(with_front())
    async with connect(etcd_address(node)) as client:
        await client.watch(key=b"a")
        await client.watch(key=b"b")
        used = [usage(node.group, name)[0] for name in ("etcd_connections", "etcd_watches")]
        assert used == [1, 2]


async def test_limit_of_another_member_is_named_and_holds_up_no_restart(
    members: Members, tmp_path: Path
) -> None:
    await members.form(2, on_sqlite(tmp_path), machine=Counter)
    one, two = members
    replica_of(two.group).state.node_limits.sources["test"] = lambda: [
        LimitReport("clients", 9, 10)
    ]
    async with asyncio.timeout(20):
        while not (found := (await one.group.inspect()).problems):
            await asyncio.sleep(0.1)
    assert [(each.code, each.peer) for each in found] == [("member_near_limit", two.peer.hex())]
    assert {"member_near_limit", "limit_nearly_reached"} <= BACKGROUND_PROBLEMS


def test_groups_of_a_node_share_one_measurement(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "_MAX_AGE", 3600)
    source = Mock(return_value=())
    shared = limits.NodeLimits()
    shared.sources["test"] = source
    assert (shared.reports(), shared.reports(), source.call_count) == ((), (), 1)
