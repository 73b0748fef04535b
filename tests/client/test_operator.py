"""`Operator` against embedded members: its operations, their refusals, and who may use them."""

import asyncio
import time
from collections.abc import AsyncGenerator
from pathlib import Path

import pytest

from mosaik import GroupKey, Operator
from mosaik.client import operator as remote
from mosaik.client.handshake import authenticate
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
from mosaik.protocol.operators import operations
from mosaik.protocol.operators import operator_protocol as wire
from mosaik.replica.bonds import statuses
from mosaik.services.backup.online import stream_group
from mosaik.services.server import acceptor, handlers, operator_service
from mosaik.storage.backup.checked import check_backup
from mosaik.transport.contract import CloseReason, Link
from tests.client.settings import serving_with
from tests.replica.bonds.dated_tickets import CLASS, DatedValidator
from tests.services.status.reports import codes, report_with
from tests.support.fakes import FakeStore, fast
from tests.support.members import DISKLESS, SERVING, STABLE, Member, Members, Settings
from tests.support.probes import mesh_of, replica_of
from tests.waiting import until


async def crash(members: Members, member: Member) -> None:
    """Crash a member, and wait until the others have noticed."""
    member.node.crash()
    others = [each.group for each in members if not each.node.crashed]
    await until(lambda: not any(group.bonds().contains_peer(member.peer) for group in others))


@pytest.mark.slow
async def test_operator_finds_the_leader_and_moves_leadership(members: Members) -> None:
    leader, follower, other = await members.form(3, STABLE)
    async with follower.operator() as operator:
        term = leader.group.term
        assert await operator.transfer_leadership(leader.peer) == leader.peer
        assert (await operator.status()).term == term
        assert (await operator.status(other.peer)).peer == other.peer.hex()
        assert await operator.transfer_leadership(other.peer.hex()[:12].upper()) == other.peer
        assert other.group.is_leader
        assert await operator.transfer_leadership(follower.addresses[0]) == follower.peer
        chosen = await operator.transfer_leadership()
        assert [node.peer for node in (leader, other) if node.group.is_leader] == [chosen]


@pytest.mark.slow
async def test_only_a_stopped_member_is_removed_and_only_with_a_quorum(members: Members) -> None:
    leader, follower, dead = await members.form(3, STABLE)
    async with leader.operator() as operator:
        for running in (leader, dead):
            with pytest.raises(GroupError, match=r"is still running .*; stop it first"):
                await operator.remove(running.peer)
        await crash(members, dead)
        with pytest.raises(GroupError, match=rf"would lose the quorum.*{dead.peer.short}"):
            await operator.remove(follower.peer)
        with pytest.raises(GroupError, match="is unreachable"):
            await operator.transfer_leadership(dead.peer)
        assert len((await operator.status()).members) == 3

        assert await operator.remove(dead.addresses[0]) == dead.peer
        remaining = {each.peer for each in (await operator.status()).members}
        assert remaining == {leader.peer.hex(), follower.peer.hex()}
        with pytest.raises(UnknownMember, match=leader.peer.short):
            await operator.remove(dead.peer)


@pytest.mark.slow
@pytest.mark.parametrize("is_leader", [True, False])
async def test_one_of_two_voters_is_removed_while_it_runs(
    is_leader: bool, members: Members
) -> None:
    leader, follower, dead = await members.form(3, STABLE)
    goes, stays = (leader, follower) if is_leader else (follower, leader)
    await crash(members, dead)
    async with stays.operator() as operator:
        await operator.remove(dead.peer)
        await goes.group.execute(Counter.Increment(1))
        assert await operator.remove(goes.peer) == goes.peer
        assert (await goes.group.inspect()).ended
        assert (await stays.group.execute(Counter.Increment(1))).result == 2
        assert [each.peer for each in (await operator.status()).members] == [stays.peer.hex()]
        with pytest.raises(GroupError, match="only voter"):
            await operator.remove(stays.peer)


@pytest.mark.slow
async def test_only_durable_voter_of_two_is_not_removed(members: Members) -> None:
    members.defaults.update(DISKLESS | Settings(consensus=fast(bootstrap_expect=1)))
    volatile, durable = await members.add(storage="memory"), await members.add()
    volatile.join()
    await until(lambda: replica_of(volatile.group).state.voter.value)
    durable.join()
    await until(lambda: replica_of(durable.group).state.voter.value)
    async with volatile.operator() as operator:
        with pytest.raises(GroupError, match="only durable copy"):
            await operator.remove(durable.peer)


async def test_voter_with_a_full_disk_is_not_counted_for_a_removal_or_a_transfer(
    members: Members,
) -> None:
    leader, healthy, full = await members.form(3, STABLE)
    store: FakeStore = full.storage
    store.fail = lambda _: StorageFull("no space")
    await leader.group.execute(Counter.Increment(1))
    await report_with(leader.group, lambda each: "member_unhealthy" in codes(each))
    async with leader.operator() as operator:
        with pytest.raises(GroupError, match=rf"would lose the quorum.*{full.peer.short}"):
            await operator.remove(healthy.peer)
        with pytest.raises(GroupError, match="cannot write; choose another voter"):
            await operator.transfer_leadership(full.peer)


@pytest.mark.slow
async def test_first_status_shows_a_frozen_member_as_unreachable(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    monkeypatch.setattr(statuses, "REPLY_TIMEOUT", 0.05)
    leader, frozen, _ = await members.form(3, STABLE)
    mesh_of(frozen.group).statuses.describe = None
    async with leader.operator() as operator:
        report = await operator.status()
    assert [each.peer for each in report.members if not each.bonded] == [frozen.peer.hex()]


@pytest.mark.slow
async def test_without_a_quorum_status_works_and_changes_are_not_attempted(
    members: Members,
) -> None:
    survivor, *others = await members.form(3, STABLE)
    for node in others:
        await crash(members, node)
    last = survivor.group.log_position
    async with survivor.operator(timeout=0.001) as operator:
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
    assert survivor.group.log_position == last


async def test_operator_needs_no_machine_to_reconfigure_snapshot_and_upgrade(
    members: Members,
) -> None:
    member = await members.start(SERVING)
    async with member.operator() as operator:
        index = await member.group.execute(Counter.Increment(1))
        assert (await operator.snapshot(member.peer)).index >= index
        assert await operator.upgrade() == 1
        settings = await operator.reconfigure(query_timeout=7.5, max_voters=3)
        assert settings["query_timeout"] == member.group.settings.query_timeout == 7.5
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
            await operator.remove(member.peer)
        with pytest.raises(UnknownMember):
            await operator.resolve("")


async def test_member_without_allow_admin_serves_only_the_status(members: Members) -> None:
    limits = ClientsSection(allow_admin=False, max_clients=0)
    member = await members.start(serving_with(limits))
    async with member.operator() as operator:
        peer = member.peer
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


async def test_wrong_key_and_unreachable_cluster_raise_without_waiting(members: Members) -> None:
    member = await members.start(SERVING)
    async with asyncio.timeout(30):
        addresses = ["nowhere", *member.addresses]
        other = GroupKey.generate()
        async with member.operator(key=other, bootstrap=addresses, timeout=60) as operator:
            with pytest.raises(WrongKey):
                await operator.upgrade()
        async with member.operator(bootstrap=["nowhere"], timeout=60) as operator:
            with pytest.raises(DialError, match=r"no member is reachable: .*nowhere"):
                await operator.upgrade()


async def test_groups_that_share_a_key_are_selected_by_id_and_check_their_own_tickets(
    members: Members,
) -> None:
    secret = SecretKey.generate()
    ticket = Ticket(CLASS, f"{secret.peer.hex()} 0 {time.time() + 1000}".encode())
    member = await members.start(SERVING, steps=lambda it: it.require_ticket(DatedValidator()))
    guarded = member.group.id
    async with member.operator() as operator:
        with pytest.raises(InvalidTicket, match="Present a ticket for the peer"):
            await operator.status()
    open_group = (await members.start(SERVING, host=member.network, machine=NoOp)).group
    for choice, error, message in [
        ("", ConfigError, rf"several groups .*{open_group.id.short} \(NoOp\)"),
        ("x", ConfigError, "no group at"),
        (guarded, InvalidTicket, "Present a ticket"),
    ]:
        async with member.operator(group=choice) as operator:
            with pytest.raises(error, match=message):
                await operator.status()
    async with member.operator(group=guarded, identity=secret, tickets=[ticket]) as operator:
        assert (await operator.status()).group == guarded.hex()
    async with member.operator(group=open_group.id.short) as operator:
        assert (await operator.status()).machine == "NoOp"

        # An operator that ignores the greeting gets no further.
        link = await greeted_link(members, operator)
        link.send(wire.request_codec.encode(wire.OperatorRequest(guarded, operations.GetStatus())))
        with pytest.raises(LinkClosed) as closed:
            await link.receive(10)
        assert closed.value.code == CloseReason.NOT_ALLOWED


async def greeted_link(members: Members, operator: Operator) -> Link:
    address = members[0].addresses[0]
    credentials = operator._credentials._replace(secret=SecretKey.generate())
    transport = members.world.hub.bind(credentials.secret, credentials.network)
    protocol, codec = wire.OPERATOR_PROTOCOL, wire.greeting_codec
    return (await authenticate(transport, address, credentials, protocol, codec))[0]


async def test_member_limits_its_operators_and_closes_on_an_invalid_request(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    monkeypatch.setattr(acceptor, "_MAX_OPERATORS", 1)
    member = await members.start(SERVING)
    async with member.operator() as operator:
        link = await greeted_link(members, operator)
        with pytest.raises(DialError, match="at most 1 operators"):
            await operator.status()
        link.send(b"\xc1")
        with pytest.raises(LinkClosed) as closed:
            await link.receive(10)
        assert closed.value.code == CloseReason.PROTOCOL_VIOLATION
        assert (await operator.status()).has_quorum


async def test_slow_change_outlasts_the_timeout_and_an_interrupted_one_is_unknown(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    started: list[object] = []

    async def never_finish(_: object, operation: object, on_begin: object) -> None:
        started.append(operation)
        await asyncio.Event().wait()

    monkeypatch.setattr(operator_service, "perform", never_finish)
    monkeypatch.setattr(operator_service, "KEEP_ALIVE_INTERVAL", 0.01)
    monkeypatch.setattr(remote, "KEEP_ALIVE_INTERVAL", 0.01)
    member = await members.start(SERVING)
    async with member.operator(timeout=1) as operator:
        upgrading = asyncio.create_task(operator.upgrade())
        assert not (await asyncio.wait([upgrading], timeout=1.3))[0]
        await member.network.groups().close()
        with pytest.raises(OutcomeUnknown, match="check `mosaik status`"):
            await upgrading
    assert started == [operations.Upgrade()], "the request is not repeated"


async def test_interrupted_listing_is_no_unknown_outcome(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    started: asyncio.Queue[object] = asyncio.Queue()

    async def never_finish(_: object, operation: object, on_begin: object) -> None:
        started.put_nowait(operation)
        await asyncio.Event().wait()

    monkeypatch.setattr(operator_service, "perform", never_finish)
    member = await members.start(SERVING)
    async with member.operator() as operator:
        listings: list[asyncio.Task[object]] = []
        for call in (
            operator.timers.list(),
            operator.tasks.list(),
            operator.tasks.list(function="mail"),
        ):
            listings.append(asyncio.create_task(call))
            await started.get()
        await member.network.groups().close()
        errors = await asyncio.gather(*listings, return_exceptions=True)
    assert [type(each) for each in errors] == [DialError] * 3


@pytest.mark.slow
async def test_backup_holds_every_acknowledged_command(tmp_path: Path, members: Members) -> None:
    member = await members.start(SERVING, machine=Map(str, bytes))
    async with member.operator() as operator:
        await member.group.execute(Map.Insert("in the snapshot", b"x"))
        await member.group.snapshot()
        last = await member.group.execute(Map.Insert("larger than the window", bytes(5 << 20)))
        path, size = await operator.backup(tmp_path)
    contents = check_backup(Path(path))
    assert (Path(path).stat().st_size, contents.logs[0].last_id.index) == (size, last)
    assert contents.logs[0].snapshot is not None


@pytest.mark.slow_variants
@pytest.mark.parametrize("fault", ["changed", "truncated", "extended", "interrupted"])
async def test_faulty_backup_leaves_no_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str, members: Members
) -> None:
    async def stream(*_args: object) -> AsyncGenerator[bytes]:
        yield data[:20]
        if fault == "interrupted":
            (link,) = member.network.groups()._clients._operators
            link.close()
        yield {"changed": data[20:].swapcase(), "extended": data[20:] + b"x"}.get(
            fault, data[20:-1]
        )

    member = await members.start(SERVING)
    async with member.operator() as operator:
        data = b"".join([piece async for piece in stream_group(replica_of(member.group))])
        monkeypatch.setattr(handlers, "stream_group", stream)
        with pytest.raises(DialError if fault == "interrupted" else CorruptEntry):
            await operator.backup(tmp_path)
    assert not list(tmp_path.iterdir())


async def test_member_refuses_a_third_backup_and_still_serves_its_status(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    async def stream(*_args: object) -> AsyncGenerator[bytes]:
        yield b"x"

    monkeypatch.setattr(handlers, "stream_group", stream)
    monkeypatch.setattr(operator_service, "KEEP_ALIVE_INTERVAL", 60)
    member = await members.start(SERVING)
    async with member.operator() as operator:
        request = wire.OperatorRequest(member.group.id, operations.TakeBackup())
        for link in [await greeted_link(members, operator) for _ in range(2)]:
            link.send(wire.request_codec.encode(request))
            await link.receive(10)  # The block, which is never acknowledged.
        with pytest.raises(Offline, match="other backups"):
            await operator.backup(tmp_path)
        assert (await operator.status()).online


async def test_member_sends_one_window_to_a_stalled_operator_and_then_ends_the_backup(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    async def stream(*_args: object) -> AsyncGenerator[bytes]:
        for _ in range(100):
            yield b"x"

    monkeypatch.setattr(handlers, "stream_group", stream)
    monkeypatch.setattr(operator_service, "_BLOCK_TIMEOUT", 0.05)
    monkeypatch.setattr(operator_service, "KEEP_ALIVE_INTERVAL", 60)
    member = await members.start(SERVING)
    async with member.operator() as operator:
        link = await greeted_link(members, operator)
        request = wire.OperatorRequest(member.group.id, operations.TakeBackup())
        link.send(wire.request_codec.encode(request))
        replies = [
            wire.reply_codec.decode(await link.receive(10))
            for _ in range(operator_service._WINDOW + 1)
        ]
    assert b"stored nothing" in replies[-1].data


async def test_names_of_member_and_client_reach_the_status_and_the_lock(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    monkeypatch.setattr("socket.gethostname", lambda: "db 1")
    member = await members.start(SERVING, machine=KeyValue)
    async with member.operator() as operator:
        async with (
            member.client(KeyValue(), node_name="web-7") as client,
            Lock(client, "job"),
        ):
            report = await operator.status("db_1")
            assert ([each.name for each in report.members], report.client_names) == (
                ["db_1"],
                {"web-7": 1},
            )
            assert Lock(client, "job")._request.owner.startswith("web-7 pid")
        with pytest.raises(ConfigError, match="node_name"):
            member.client(KeyValue(), node_name="two\nlines")
