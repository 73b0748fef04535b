"""`Operator` against embedded members: its operations, their refusals, and who may use them."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import Any

import pytest

from mosaik import Client, Group, GroupKey, Operator
from mosaik.client import operator as remote
from mosaik.client.connection import authenticate
from mosaik.config import ClientsSection
from mosaik.coordination import Lock
from mosaik.errors import (
    AdminDisabled,
    ConfigError,
    CorruptEntry,
    DialError,
    GroupError,
    InvalidTicket,
    LinkClosed,
    Offline,
    OutcomeUnknown,
    StorageFull,
    UnknownMember,
    WrongKey,
)
from mosaik.machines import Counter, KeyValue, Map, NoOp
from mosaik.primitives.peer import SecretKey
from mosaik.primitives.ticket import Ticket
from mosaik.replica.bonds import statuses
from mosaik.services.backup.online import stream_group
from mosaik.services.server import acceptor, operations
from mosaik.services.server import operator_protocol as wire
from mosaik.storage.backup.checked import check_backup
from mosaik.transport.contract import CloseReason, Link
from tests.client.member import ALONE, KEY, Member, member, operator_of
from tests.client.trio import Trio, trio
from tests.replica.bonds.dated_tickets import CLASS, DatedValidator
from tests.services.status.reports import codes, report_with
from tests.support.fakes import FakeStore, World, fast
from tests.support.probes import mesh_of, replica_of
from tests.waiting import until

__all__ = ["trio"]


async def test_operator_finds_the_leader_and_moves_leadership(trio: Trio) -> None:
    leader, follower, other = trio.nodes
    async with trio.operator(follower) as operator:
        term = trio.groups[leader].term
        assert await operator.transfer_leadership(leader.peer) == leader.peer
        assert (await operator.status()).term == term
        assert (await operator.status(other.peer)).peer == other.peer.hex()
        assert await operator.transfer_leadership(other.peer.hex()[:12].upper()) == other.peer
        assert trio.groups[other].is_leader
        assert await operator.transfer_leadership(follower.transport.addresses[0]) == follower.peer
        chosen = await operator.transfer_leadership()
        assert [node.peer for node in (leader, other) if trio.groups[node].is_leader] == [chosen]


@pytest.mark.slow
async def test_only_a_stopped_member_is_removed_and_only_with_a_quorum(trio: Trio) -> None:
    leader, follower, dead = trio.nodes
    async with trio.operator(leader) as operator:
        for running in (leader, dead):
            with pytest.raises(GroupError, match=r"is still running .*; stop it first"):
                await operator.remove(running.peer)
        await trio.crash(dead)
        with pytest.raises(GroupError, match=rf"would lose the quorum.*{dead.peer.short}"):
            await operator.remove(follower.peer)
        with pytest.raises(GroupError, match="is unreachable"):
            await operator.transfer_leadership(dead.peer)
        assert len((await operator.status()).members) == 3

        assert await operator.remove(dead.transport.addresses[0]) == dead.peer
        remaining = {each.peer for each in (await operator.status()).members}
        assert remaining == {leader.peer.hex(), follower.peer.hex()}
        with pytest.raises(UnknownMember, match=leader.peer.short):
            await operator.remove(dead.peer)


@pytest.mark.slow
@pytest.mark.parametrize("is_leader", [True, False])
async def test_one_of_two_voters_is_removed_while_it_runs(trio: Trio, is_leader: bool) -> None:
    leader, follower, dead = trio.nodes
    goes, stays = (leader, follower) if is_leader else (follower, leader)
    await trio.crash(dead)
    async with trio.operator(stays) as operator:
        await operator.remove(dead.peer)
        await trio.groups[goes].execute(Counter.Increment(1))
        assert await operator.remove(goes.peer) == goes.peer
        assert (await trio.groups[goes].inspect()).ended
        assert (await trio.groups[stays].execute(Counter.Increment(1))).result == 2
        assert [each.peer for each in (await operator.status()).members] == [stays.peer.hex()]
        with pytest.raises(GroupError, match="only voter"):
            await operator.remove(stays.peer)


@pytest.mark.slow
async def test_only_durable_voter_of_two_is_not_removed() -> None:
    world, groups = World(), list[Group[Any, Any, Any]]()
    volatile, durable = await world.node(), await world.node()
    for node, store in ((volatile, "memory"), (durable, FakeStore())):
        builder = node.groups.with_key(KEY).with_consensus_config(fast(bootstrap_expect=1))
        groups.append(builder.with_state_machine(Counter()).with_log_storage(store).join())
        await until(lambda: replica_of(groups[-1]).state.voter.value)
    try:
        async with Trio(world, {}, {}).operator(volatile) as operator:
            with pytest.raises(GroupError, match="only durable copy"):
                await operator.remove(durable.peer)
    finally:
        for node in (volatile, durable):
            node.crash()
        await world.close()


async def test_voter_with_a_full_disk_is_not_counted_for_a_removal_or_a_transfer(
    trio: Trio,
) -> None:
    leader, healthy, full = trio.nodes
    trio.stores[full].fail = lambda _: StorageFull("no space")
    await trio.groups[leader].execute(Counter.Increment(1))
    await report_with(trio.groups[leader], lambda each: "member_unhealthy" in codes(each))
    async with trio.operator(leader) as operator:
        with pytest.raises(GroupError, match=rf"would lose the quorum.*{full.peer.short}"):
            await operator.remove(healthy.peer)
        with pytest.raises(GroupError, match="cannot write; choose another voter"):
            await operator.transfer_leadership(full.peer)


@pytest.mark.slow
async def test_first_status_shows_a_frozen_member_as_unreachable(
    trio: Trio, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(statuses, "REPLY_TIMEOUT", 0.05)
    leader, frozen, _ = trio.nodes
    mesh_of(trio.groups[frozen]).statuses.describe = None
    async with trio.operator(leader) as operator:
        report = await operator.status()
    assert [each.peer for each in report.members if not each.bonded] == [frozen.peer.hex()]


@pytest.mark.slow
async def test_without_a_quorum_status_works_and_changes_are_not_attempted(trio: Trio) -> None:
    survivor, *others = trio.nodes
    for node in others:
        await trio.crash(node)
    last = trio.groups[survivor].log_position
    async with trio.operator(survivor, timeout=0.001) as operator:
        assert not (await operator.status()).has_quorum
        for change in (
            lambda: operator.remove(others[0].peer),
            operator.transfer_leadership,
            operator.upgrade,
            lambda: operator.reconfigure(query_timeout=3),
        ):
            with pytest.raises(Offline, match="2 of 3 voters cannot be reached"):
                await change()
        with pytest.raises(DialError, match=f"{others[0].peer.short} cannot be reached from here"):
            await operator.snapshot(others[0].peer)
    assert trio.groups[survivor].log_position == last


async def test_operator_needs_no_machine_to_reconfigure_snapshot_and_upgrade() -> None:
    async with member(Counter()) as node, operator_of(node) as operator:
        index = await node.group.execute(Counter.Increment(1))
        assert (await operator.snapshot(node.network.peer)).index >= index
        assert await operator.upgrade() == 1
        settings = await operator.reconfigure(query_timeout=7.5, max_voters=3)
        assert settings["query_timeout"] == node.group.settings.query_timeout == 7.5
        assert settings["max_voters"] == 3
        for name, value, message in [
            ("bootstrap_delay", 1, "cannot be reconfigured"),
            ("election_timeout", -1, "election_timeout"),
            ("max_voters", 2.5, "max_voters"),
            ("query_timeout", float("nan"), "finite"),
        ]:
            with pytest.raises(ConfigError, match=message):
                await operator.reconfigure(**{name: value})
        with pytest.raises(GroupError, match="only voter"):
            await operator.remove(node.network.peer)
        with pytest.raises(UnknownMember):
            await operator.resolve("")


async def test_member_without_allow_admin_serves_only_the_status() -> None:
    limits = ClientsSection(allow_admin=False, max_clients=0)
    async with member(Counter(), limits) as node, operator_of(node) as operator:
        peer = node.network.peer
        assert (await operator.status()).has_quorum
        for change in (
            lambda: operator.remove(peer),
            lambda: operator.snapshot(peer),
            lambda: operator.reconfigure(query_timeout=3),
            lambda: operator.backup("refused.backup"),
            operator.transfer_leadership,
            operator.upgrade,
        ):
            with pytest.raises(AdminDisabled, match="allow_admin"):
                await change()


async def test_wrong_key_and_unreachable_cluster_raise_without_waiting() -> None:
    async with member(Counter()) as node, asyncio.timeout(30):
        addresses = ["nowhere", *node.network.addresses]
        other = GroupKey.generate()
        async with operator_of(node, key=other, bootstrap=addresses, timeout=60) as operator:
            with pytest.raises(WrongKey):
                await operator.upgrade()
        async with operator_of(node, bootstrap=["nowhere"], timeout=60) as operator:
            with pytest.raises(DialError, match=r"no member is reachable: .*nowhere"):
                await operator.upgrade()


async def test_groups_that_share_a_key_are_selected_by_id_and_check_their_own_tickets() -> None:
    secret = SecretKey.generate()
    ticket = Ticket(CLASS, f"{secret.peer.hex()} 0 {time.time() + 1000}".encode())
    async with member(Counter(), validator=DatedValidator()) as node:
        guarded = node.group.id
        async with operator_of(node) as operator:
            with pytest.raises(InvalidTicket, match="Present a ticket for the peer"):
                await operator.status()
        builder = node.network.groups().with_key(KEY).with_consensus_config(ALONE)
        async with builder.with_state_machine(NoOp()).join() as open_group:
            await open_group.when().online()
            for choice, error, message in [
                ("", ConfigError, rf"several groups .*{open_group.id.short} \(NoOp\)"),
                ("x", ConfigError, "no group at"),
                (guarded, InvalidTicket, "Present a ticket"),
            ]:
                async with operator_of(node, group=choice) as operator:
                    with pytest.raises(error, match=message):
                        await operator.status()
            async with operator_of(
                node, group=guarded, identity=secret, tickets=[ticket]
            ) as operator:
                assert (await operator.status()).group == guarded.hex()
            async with operator_of(node, group=open_group.id.short) as operator:
                assert (await operator.status()).machine == "NoOp"

                # An operator that ignores the greeting gets no further.
                link = await greeted_link(node, operator)
                link.send(
                    wire.request_codec.encode(wire.OperatorRequest(guarded, operations.GetStatus()))
                )
                with pytest.raises(LinkClosed) as closed:
                    await link.receive(10)
                assert closed.value.code == CloseReason.NOT_ALLOWED


async def greeted_link(node: Member, operator: Operator) -> Link:
    address = node.network.addresses[0]
    credentials = operator._credentials._replace(secret=SecretKey.generate())
    transport = node.hub.bind(credentials.secret, credentials.network)
    protocol, codec = wire.OPERATOR_PROTOCOL, wire.greeting_codec
    return (await authenticate(transport, address, credentials, protocol, codec))[0]


async def test_member_limits_its_operators_and_closes_on_an_invalid_request(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(acceptor, "_MAX_OPERATORS", 1)
    async with member(Counter()) as node, operator_of(node) as operator:
        link = await greeted_link(node, operator)
        with pytest.raises(DialError, match="at most 1 operators"):
            await operator.status()
        link.send(b"\xc1")
        with pytest.raises(LinkClosed) as closed:
            await link.receive(10)
        assert closed.value.code == CloseReason.PROTOCOL_VIOLATION
        assert (await operator.status()).has_quorum


async def test_slow_change_outlasts_the_timeout_and_an_interrupted_one_is_unknown(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    started: list[object] = []

    async def never_finish(_: object, operation: object, on_begin: object) -> None:
        started.append(operation)
        await asyncio.Event().wait()

    monkeypatch.setattr(wire, "perform", never_finish)
    monkeypatch.setattr(wire, "KEEP_ALIVE_INTERVAL", 0.01)
    monkeypatch.setattr(remote, "KEEP_ALIVE_INTERVAL", 0.01)
    async with member(Counter()) as node, operator_of(node, timeout=1) as operator:
        upgrading = asyncio.create_task(operator.upgrade())
        assert not (await asyncio.wait([upgrading], timeout=1.3))[0]
        await node.network.groups().close()
        with pytest.raises(OutcomeUnknown, match="check `mosaik status`"):
            await upgrading
    assert started == [operations.Upgrade()], "the request is not repeated"


async def test_interrupted_listing_is_no_unknown_outcome(monkeypatch: pytest.MonkeyPatch) -> None:
    started: asyncio.Queue[object] = asyncio.Queue()

    async def never_finish(_: object, operation: object, on_begin: object) -> None:
        started.put_nowait(operation)
        await asyncio.Event().wait()

    monkeypatch.setattr(wire, "perform", never_finish)
    async with member(Counter()) as node, operator_of(node) as operator:
        listings: list[asyncio.Task[object]] = []
        for call in (
            operator.timers.list(),
            operator.tasks.list(),
            operator.tasks.list(function="mail"),
        ):
            listings.append(asyncio.create_task(call))
            await started.get()
        await node.network.groups().close()
        errors = await asyncio.gather(*listings, return_exceptions=True)
    assert [type(each) for each in errors] == [DialError] * 3


async def test_backup_holds_every_acknowledged_command(tmp_path: Path) -> None:
    async with member(Map(str, bytes)) as node, operator_of(node) as operator:
        await node.group.execute(Map.Insert("in the snapshot", b"x"))
        await node.group.snapshot()
        last = await node.group.execute(Map.Insert("larger than the window", bytes(5 << 20)))
        path, size = await operator.backup(tmp_path)
    contents = check_backup(Path(path))
    assert (Path(path).stat().st_size, contents.logs[0].last_id.index) == (size, last)
    assert contents.logs[0].snapshot is not None


@pytest.mark.slow_variants
@pytest.mark.parametrize("fault", ["changed", "truncated", "extended", "interrupted"])
async def test_faulty_backup_leaves_no_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    async def stream(*_args: object) -> AsyncGenerator[bytes, None]:
        yield data[:20]
        if fault == "interrupted":
            (link,) = node.network.groups()._clients._operators
            link.close()
        yield {"changed": data[20:].swapcase(), "extended": data[20:] + b"x"}.get(
            fault, data[20:-1]
        )

    async with member(Counter()) as node, operator_of(node) as operator:
        data = b"".join([piece async for piece in stream_group(replica_of(node.group))])
        monkeypatch.setattr(operations, "stream_group", stream)
        with pytest.raises(DialError if fault == "interrupted" else CorruptEntry):
            await operator.backup(tmp_path)
    assert not list(tmp_path.iterdir())


async def test_member_refuses_a_third_backup_and_still_serves_its_status(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def stream(*_args: object) -> AsyncGenerator[bytes, None]:
        yield b"x"

    monkeypatch.setattr(operations, "stream_group", stream)
    monkeypatch.setattr(wire, "KEEP_ALIVE_INTERVAL", 60)
    async with member(Counter()) as node, operator_of(node) as operator:
        request = wire.OperatorRequest(node.group.id, operations.TakeBackup())
        for link in [await greeted_link(node, operator) for _ in range(2)]:
            link.send(wire.request_codec.encode(request))
            await link.receive(10)  # The block, which is never acknowledged.
        with pytest.raises(Offline, match="other backups"):
            await operator.backup(tmp_path)
        assert (await operator.status()).online


async def test_member_sends_one_window_to_a_stalled_operator_and_then_ends_the_backup(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def stream(*_args: object) -> AsyncGenerator[bytes, None]:
        for _ in range(100):
            yield b"x"

    monkeypatch.setattr(operations, "stream_group", stream)
    monkeypatch.setattr(wire, "_BLOCK_TIMEOUT", 0.05)
    monkeypatch.setattr(wire, "KEEP_ALIVE_INTERVAL", 60)
    async with member(Counter()) as node, operator_of(node) as operator:
        link = await greeted_link(node, operator)
        request = wire.OperatorRequest(node.group.id, operations.TakeBackup())
        link.send(wire.request_codec.encode(request))
        replies = [wire.reply_codec.decode(await link.receive(10)) for _ in range(wire._WINDOW + 1)]
    assert b"stored nothing" in replies[-1].data


async def test_names_of_member_and_client_reach_the_status_and_the_lock(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("socket.gethostname", lambda: "db 1")
    async with member(KeyValue()) as node, operator_of(node) as operator:
        options: dict[str, Any] = {"bootstrap": node.network.addresses, "transport": node.hub.bind}
        async with (
            Client("app", key=KEY, machine=KeyValue(), node_name="web-7", **options) as client,
            Lock(client, "job"),
        ):
            report = await operator.status("db_1")
            assert ([each.name for each in report.members], report.client_names) == (
                ["db_1"],
                {"web-7": 1},
            )
            assert Lock(client, "job")._request.owner.startswith("web-7 pid")
        with pytest.raises(ConfigError, match="node_name"):
            Client("app", key=KEY, machine=KeyValue(), node_name="two\nlines", **options)
