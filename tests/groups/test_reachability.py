"""What a group does, and what it logs, when its nodes cannot reach each other's addresses."""

import asyncio
import logging
from typing import NoReturn

import pytest

from mosaik import GroupKey
from mosaik.consensus import BootstrapGate
from mosaik.discovery import discovery
from mosaik.replica.bonds.bootstrap_guard import BootstrapGuard
from mosaik.testing import free_ports
from mosaik.transport import tls
from tests.support.members import DISKLESS, Members
from tests.waiting import until


def warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [each.getMessage() for each in caplog.records if each.levelno >= logging.WARNING]


def loopback_addresses(count: int) -> list[str]:
    return [f"127.0.0.1:{port}" for port in free_ports(count)]


@pytest.mark.parametrize("peer", ["192.0.2.1", "127.0.0.1"])
async def test_node_on_loopback_says_so_only_if_its_peers_are_on_other_hosts(
    members: Members, peer: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(*_: object) -> NoReturn:
        raise ConnectionRefusedError

    monkeypatch.setattr(tls, "_connected_socket", refuse)
    monkeypatch.setattr(discovery, "_START_GRACE", 0)
    member = await members.join(
        network={"bootstrap": [f"{peer}:1"]}, storage="memory", consensus={"bootstrap_expect": 3}
    )
    await until(lambda: "ready to vote" in caplog.text and "connection refused" in caplog.text)
    (problem,) = (
        each for each in (await member.group.inspect()).problems if each.code == "not_bootstrapped"
    )
    cause, is_remote = f"the loopback address {member.addresses[0]}", peer != "127.0.0.1"
    assert (cause in problem.remedy) is is_remote
    loggers = [each.name for each in caplog.records if cause in each.getMessage()]
    assert sorted(loggers) == (["mosaik.discovery", "mosaik.groups"] if is_remote else [])


@pytest.mark.slow
async def test_members_bond_at_the_bootstrap_addresses_if_the_announced_ones_lead_nowhere(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    """That is how a NAT looks to a peer. `tests/processes/test_nat.py` has a real one."""
    *public, private = loopback_addresses(3)
    for address in public:
        network = {"listen": address, "advertise": [private], "bootstrap": public}
        await members.add(network=network, storage="memory")
    await until(
        lambda: all(each.network.discovery().bootstrap_status().is_reached for each in members)
    )
    async with asyncio.timeout(30):
        first, second = await members.form(2)
        key = GroupKey.generate()
        producer = first.network.streams().produce(int, name="n", key=key)
        consumer = second.network.streams().consume(int, name="n", key=key)
        await producer.send(1)
        assert await consumer.recv() == 1
    assert not [line for line in warnings(caplog) if private in line]


@pytest.mark.slow
@pytest.mark.parametrize("storage", ["sqlite", "memory"])
async def test_rolling_restart_and_shutdown_log_no_warning(
    members: Members,
    storage: str,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The nodes in memory have no data directory, so each returns under a new identity."""
    addresses, key = loopback_addresses(3), GroupKey.generate()
    members.voters, members.defaults["storage"] = 3, storage
    if storage == "memory":
        members.defaults["directory"] = None
    for address in addresses:
        await members.add(network={"listen": address, "bootstrap": addresses})
    await members.form(3)
    streams = [each.network.streams() for each in members]
    ends: list[object] = [each.produce(int, name="n", key=key) for each in streams]
    ends += [each.consume(int, name="n", key=key) for each in streams]
    monkeypatch.setattr(discovery, "_START_GRACE", 0)
    await asyncio.sleep(1.5)  # Each bootstrap address answers once.
    for member in members:
        await member.stop()
        await asyncio.sleep(1.5)
        await (await member.start()).when().voter()
    for member in members:
        await member.stop()
        await asyncio.sleep(0.3)
    assert warnings(caplog) == []


@pytest.mark.slow
async def test_guard_does_not_blame_missing_nodes_when_all_have_met(
    members: Members, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def closed(_: BootstrapGuard) -> BootstrapGate:
        return BootstrapGate(closed=True)

    monkeypatch.setattr(BootstrapGuard, "gate", closed)
    for _ in range(2):
        await members.join(DISKLESS, consensus={"bootstrap_expect": 2, "election_timeout": 1.0})
    await until(lambda: "may not reach each other" in caplog.text)
    assert "Start the other nodes" not in caplog.text
