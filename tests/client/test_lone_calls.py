"""A lone call is neither delayed nor batched, and concurrent calls still share frames and rounds.

The synchronous tests use the simulator, because it makes the overlap of calls repeatable.
"""

import asyncio
from typing import Any

import pytest

from mosaik import Consistency, Machine, command, query
from mosaik.machines.machine.replication.leader.gathering import Gathering
from mosaik.services.server import service
from mosaik.services.server.lanes import Lanes
from mosaik.services.server.wire import requests_codec
from tests.client.processes import AnyClient, with_clients
from tests.support.members import SERVING, Members


class Tally(Machine, name="tally"):
    total: int = 0

    @command
    def add(self) -> None:
        self.total += 1

    @query
    def value(self) -> int:
        return self.total


@pytest.mark.parametrize("callers", [1, 3])
def test_leader_waits_for_commands_of_clients_only_if_they_overlap(
    monkeypatch: pytest.MonkeyPatch, callers: int
) -> None:
    waits, must_wait = list[bool](), Gathering.must_wait

    def recorded(*arguments: Any) -> bool:
        waits.append(must_wait(*arguments))
        return waits[-1]

    async def write(client: AnyClient) -> None:
        for _ in range(10):
            await client.execute(Tally.add())

    with with_clients(Tally) as (cluster, clients):
        processes = [clients.new(cluster.leader) for _ in range(callers)]
        monkeypatch.setattr(Gathering, "must_wait", recorded)
        for task in [each.start(write) for each in processes]:
            cluster.finish(task)
    assert any(waits) == (callers > 1)


def record_frames(monkeypatch: pytest.MonkeyPatch, client: AnyClient) -> list[int]:
    """Return a list that gets the number of calls in each frame that a connected client sends."""
    connection, sizes = client._dispatcher().connection, list[int]()
    assert connection is not None

    def send(frame: bytes) -> None:
        sizes.append(sum(len(each.payloads) for each in requests_codec.decode(frame).items))
        Lanes.send(connection.lanes, frame)

    monkeypatch.setattr(connection.lanes, "send", send)
    return sizes


async def test_lone_call_is_sent_before_it_is_awaited(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    member = await members.start(SERVING, machine=Tally)
    async with member.client(Tally()) as client:
        await client.execute(Tally.add())
        frames = record_frames(monkeypatch, client)
        write = client.execute(Tally.add())
        assert frames == [1]
        await write
        read = client.query(Tally.value())
        assert frames == [1, 1]
        assert await read == 2


async def test_concurrent_callers_and_batches_share_frames(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    member = await members.start(SERVING, machine=Tally)
    async with member.client(Tally()) as client:
        await client.execute(Tally.add())
        frames = record_frames(monkeypatch, client)
        await client.execute_many([Tally.add()] * 5)
        for _ in range(3):
            await asyncio.gather(*(client.query(Tally.value()) for _ in range(16)))
        assert frames == [5, 16, 16, 16]


@pytest.mark.parametrize(("budget", "needs_slice"), [(60, False), (-1, True)])
async def test_member_answers_lone_read_without_a_slice_until_its_budget_is_used(
    monkeypatch: pytest.MonkeyPatch, budget: float, needs_slice: bool, members: Members
) -> None:
    slices, run_slice = list[None](), service.ClientService._run_slice

    def counted(self: service.ClientService) -> None:
        slices.append(None)
        run_slice(self)

    monkeypatch.setattr(service, "_REPLY_DELAY", budget)
    member = await members.start(SERVING, machine=Tally)
    async with member.client(Tally()) as client:
        await client.execute(Tally.add())
        await asyncio.sleep(1)
        monkeypatch.setattr(service.ClientService, "_run_slice", counted)
        assert await client.query(Tally.value(), Consistency.WEAK) == 1
        assert bool(slices) == needs_slice
