"""A burst of authenticated TLS clients is served, and does not use up the anonymous rate limits."""

import asyncio
import resource
import socket
from pathlib import Path
from typing import Any

import pytest

from mosaik import GroupKey
from mosaik.etcd import server
from mosaik.transport import listener
from tests.etcd.certificates import Authority
from tests.etcd.support import Failed, connect, server_of, with_front
from tests.support.members import Members
from tests.waiting import until

KEY = GroupKey.generate()
APP = KEY.issue("app", role="write")


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


async def start_tls_port(members: Members, settings: dict[str, Any]) -> server.EtcdServer:
    return server_of(await members.start(with_front(**settings), key=KEY))


@pytest.mark.slow
async def test_rush_beyond_the_places_for_handshakes_is_answered(
    authority: Authority, monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    monkeypatch.setattr(server, "MAX_OPENING", 2)
    monkeypatch.setattr(listener, "_GRACE", 600.0)
    tls = authority.context("reader")

    def four_files(_: int) -> tuple[int, int]:
        return 4, 4

    async def call(address: str) -> None:
        async with connect(address, tls) as client:
            await client.call("Status")

    port = await start_tls_port(members, authority.settings())
    monkeypatch.setattr(resource, "getrlimit", four_files)
    await asyncio.gather(*(call(str(port.address)) for _ in range(12)))


@pytest.mark.slow
@pytest.mark.parametrize("proof", ["password", "certificate"])
async def test_cost_of_a_connection_is_refunded_when_it_proves_itself(
    authority: Authority, monkeypatch: pytest.MonkeyPatch, proof: str, members: Members
) -> None:
    settings = authority.settings() if proof == "certificate" else authority.server_only()
    port = await start_tls_port(members, settings)
    budgets = (port._handshakes, port._records, port.front.strangers)
    charges = [list[float]() for _ in budgets]
    for budget, charged in zip(budgets, charges, strict=True):
        monkeypatch.setattr(budget, "charge", charged.append)
    tls = authority.context("reader" if proof == "certificate" else None)
    async with connect(str(port.address), tls) as client:
        if proof == "password":
            with pytest.raises(Failed, match="authentication failed"):
                await client.call("Authenticate", name="app", password="wrong")
            assert all(min(charged) >= 0 for charged in charges)
            await client.log_in(APP)
        await client.call("Status")
    assert charges[0]
    assert [sum(charged) for charged in charges] == pytest.approx([0, 0, 0])


async def test_handshake_that_had_its_turn_is_dropped_when_the_budget_is_far_overdrawn(
    authority: Authority, monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    port = await start_tls_port(members, authority.server_only())
    charged = list[float]()
    monkeypatch.setattr(port._handshakes, "charge", charged.append)
    reader, writer = await asyncio.open_connection(*port.address)
    writer.write(b"\x16")
    await until(lambda: charged)
    monkeypatch.setattr(port._handshakes, "delay", lambda: 100.0)
    writer.write(b"\x03")
    assert await asyncio.wait_for(reader.read(), 20) == b""
    writer.close()


async def test_silent_connections_cost_no_handshake_and_stay_within_the_share_of_files(
    authority: Authority, monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    def twelve_files(_: int) -> tuple[int, int]:
        return 12, 12

    monkeypatch.setattr(server, "MAX_OPENING", 1)
    monkeypatch.setattr(listener, "_GRACE", 0.01)
    port = await start_tls_port(members, authority.server_only())
    monkeypatch.setattr(resource, "getrlimit", twelve_files)
    silent = [socket.create_connection(port.address) for _ in range(10)]
    silent[6].setblocking(False)
    ended = asyncio.get_running_loop().sock_recv(silent[6], 1)
    assert await asyncio.wait_for(ended, 20) == b""
    assert len(port._opening) == 3
    assert port._handshakes._repaid_at == float("-inf")
    async with connect(str(port.address), authority.context(None)) as client:
        await client.log_in(APP)
    for each in silent:
        each.close()
