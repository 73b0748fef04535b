"""A burst of authenticated TLS clients is served, and does not use up the anonymous rate limits."""

from __future__ import annotations

import asyncio
import resource
import socket
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from mosaik import GroupKey
from mosaik.etcd import server
from mosaik.transport import listener
from tests.etcd.certificates import Authority
from tests.etcd.support import Failed, connect, members
from tests.waiting import until

KEY = GroupKey.generate()
APP = KEY.issue("app", role="write")


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


@asynccontextmanager
async def tls_port(
    directory: Path, authority: Authority, *, has_certificates: bool
) -> AsyncGenerator[server.EtcdServer]:
    settings = authority.settings() if has_certificates else authority.server_only()
    async with members(directory, key=KEY, **settings) as (member,):
        port = member.network._started().etcd
        assert port is not None
        yield port


async def test_rush_beyond_the_places_for_handshakes_is_answered(
    tmp_path: Path, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "MAX_OPENING", 2)
    monkeypatch.setattr(listener, "_GRACE", 600.0)
    tls = authority.context("reader")

    def four_files(_: int) -> tuple[int, int]:
        return 4, 4

    async def call(address: str) -> None:
        async with connect(address, tls) as client:
            await client.call("Status")

    async with tls_port(tmp_path, authority, has_certificates=True) as port:
        monkeypatch.setattr(resource, "getrlimit", four_files)
        await asyncio.gather(*(call(str(port.address)) for _ in range(12)))


@pytest.mark.slow_variants
@pytest.mark.parametrize("proof", ["password", "certificate"])
async def test_cost_of_a_connection_is_refunded_when_it_proves_itself(
    tmp_path: Path, authority: Authority, monkeypatch: pytest.MonkeyPatch, proof: str
) -> None:
    async with tls_port(tmp_path, authority, has_certificates=proof == "certificate") as port:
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
    tmp_path: Path, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with tls_port(tmp_path, authority, has_certificates=False) as port:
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
    tmp_path: Path, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    def twelve_files(_: int) -> tuple[int, int]:
        return 12, 12

    monkeypatch.setattr(server, "MAX_OPENING", 1)
    monkeypatch.setattr(listener, "_GRACE", 0.01)
    async with tls_port(tmp_path, authority, has_certificates=False) as port:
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
