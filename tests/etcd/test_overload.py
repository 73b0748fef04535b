"""A flood on the etcd port takes bounded memory, starves nobody, and is refused in etcd's words."""

import asyncio
from typing import Final

import pytest

from mosaik.errors import Offline
from mosaik.etcd import leases, store
from mosaik.etcd.call import CALL_BYTES
from mosaik.etcd.status import status_of
from mosaik.machines.key_value import Get, Renew
from tests.etcd.support import (
    Failed,
    GrpcClient,
    Stream,
    connect,
    etcd_address,
    server_of,
    with_front,
)
from tests.groups.lagging import hold_applying
from tests.support.members import Member, Members
from tests.support.probes import requests_of
from tests.waiting import until

ROOM: Final = 600
#: A request to renew the lease 7, with gRPC's prefix.
RENEWAL: Final = b"\0\0\0\0\2\x08\x07"


@pytest.fixture(autouse=True)
def little_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(store, "MAX_RENEWALS", ROOM)


async def flood(client: GrpcClient, count: int) -> list[Stream]:
    """Send 256 renewals on each of ``count`` new streams, and wait until the member has received them."""
    streams = [client.open("LeaseKeepAlive") for _ in range(count)]
    for stream in streams:
        await stream.send_bytes(RENEWAL * 256)
    for _ in range(2):
        await client.call("Status")
    return streams


@pytest.mark.slow
async def test_renewals_beyond_the_limit_of_the_port_wait_and_are_all_answered(
    member: Member, client: GrpcClient
) -> None:
    await client.call("LeaseGrant", ID=7, TTL=600)
    with hold_applying(member):
        streams = await flood(client, 4)
        assert requests_of(member.group).commands_pending == ROOM
    assert {(await each.receive()).TTL for each in streams for _ in range(256)} == {600}
    assert server_of(member).front.budget.held == 4 * CALL_BYTES


@pytest.mark.slow
async def test_cancelled_streams_free_no_room_while_their_renewals_are_queued(
    member: Member, client: GrpcClient
) -> None:
    with hold_applying(member):
        for _ in range(2):
            for stream in await flood(client, 3):
                stream.cancel()
        assert requests_of(member.group).commands_pending == ROOM
    assert (await client.call("LeaseKeepAlive", ID=7)).TTL == 0


@pytest.mark.slow
async def test_renewals_whose_replies_are_not_read_count_against_the_memory_of_calls(
    member: Member, client: GrpcClient
) -> None:
    stream, budget = client.open("LeaseKeepAlive"), server_of(member).front.budget
    stream.is_reading = False
    await stream.send_bytes(RENEWAL * 256 * 10)
    await until(lambda: stream.unacknowledged == 65_535)  # The stream's window is full.
    assert budget.held > 256 * leases._RENEWAL_BYTES


@pytest.mark.slow
async def test_renewal_of_the_application_passes_those_of_the_etcd_port(
    member: Member, client: GrpcClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Nothing passes the commands in flight, and how many those are depends on the host's speed.
    monkeypatch.setattr("mosaik._util.pace.MAX_INFLIGHT_COMMANDS", ROOM // 6)
    requests = requests_of(member.group)
    with hold_applying(member):
        await flood(client, 3)
        renewal = requests.renew(Renew(7))
    index = await renewal
    await until(lambda: not requests.commands_pending)
    assert member.group.log_position.index - index > ROOM // 2


async def test_write_beyond_the_account_of_the_port_gets_too_many_requests_and_is_not_applied(
    members: Members,
) -> None:
    member = await members.start(with_front(), consensus={"max_pending_bytes": 1 << 20})
    async with connect(etcd_address(member)) as client:
        with hold_applying(member):
            first = asyncio.create_task(client.call("Put", key=b"a", value=bytes(1 << 19)))
            await until(lambda: requests_of(member.group).commands_pending)
            with pytest.raises(Failed, match=r"^8 etcdserver: too many requests$"):
                await client.call("Put", key=b"b", value=bytes(1 << 19))
        await first
    assert await member.group.query(Get("b")) is None
    assert status_of(Offline("no leader is known")).text == "etcdserver: request timed out"
