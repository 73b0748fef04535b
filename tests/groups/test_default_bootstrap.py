"""Without `bootstrap_expect`, one slip does not give a durable group on fixed ports a second cluster."""

from __future__ import annotations

import asyncio
import shutil

import pytest

from mosaik import ConfigError, ConsensusConfig, GroupKey, Offline
from mosaik.cli import main
from mosaik.machines import Counter
from mosaik.testing import free_ports
from mosaik.transport import resolver
from tests.replica.bonds.discovering import has_log
from tests.services.status.reports import report_with
from tests.support.fakes import KEY, fast
from tests.support.members import Member, Members
from tests.support.probes import view_of
from tests.waiting import leave_time, until

UNSET = fast(election_timeout=1.0)


def loopback_addresses(count: int) -> list[str]:
    return [f"127.0.0.1:{port}" for port in free_ports(count)]


async def join(members: Members, listen: str, bootstrap: list[str], **settings) -> Member:
    network = {"listen": listen, "bootstrap": bootstrap}
    return await members.join(network=network, **{"consensus": UNSET, **settings})


async def waits_with(member: Member, text: str):
    """Return the problem of a member once its status has this text. Check that it stays without a log."""
    report = await report_with(
        member.group, lambda it: any(text in each.message for each in it.problems)
    )
    await leave_time(1)
    assert not has_log(member.group)
    return next(each for each in report.problems if each.code == "not_bootstrapped")


async def test_host_with_another_key_waits_and_names_the_others(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    addresses = loopback_addresses(3)
    first, second = [await join(members, each, addresses) for each in addresses[:2]]
    stray = await join(members, addresses[2], addresses, key=GroupKey.generate())
    await first.group.when().online()
    await until(lambda: len(list(stray.network.discovery().catalog().peers())) == 2)
    problem = await waits_with(stray, "listed nodes with another key")
    assert "1 of 2 nodes are ready to vote" in problem.message
    assert "has met no other node with its key" in problem.message
    for each in first, second:
        assert f"{each.network.discovery().me().label} at {each.addresses[0]}" in problem.message
    assert "bootstrap_expect = 1" in problem.remedy
    await until(lambda: "listed nodes with another key" in caplog.text)


async def test_first_node_without_its_volume_waits_and_then_rejoins(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    seed, *others = loopback_addresses(3)
    first = await join(members, seed, [])
    rest = [await join(members, each, [seed]) for each in others]
    await asyncio.gather(*(group.when().voter() for group in members.groups))
    await first.group.execute(Counter.Increment(7))
    await members.stop()
    shutil.rmtree(first.directory)
    await first.open()
    first.join()
    await waits_with(first, "other nodes may list this node's fixed port")
    assert "A new group of a single node needs bootstrap_expect = 1" in caplog.text
    await asyncio.gather(*(each.start() for each in rest), first.group.when().online())
    assert await first.group.query(Counter.Value()) == 7


async def test_backup_restored_on_every_host_acknowledges_nothing(members: Members) -> None:
    addresses, backup = loopback_addresses(2), members._directory / "backup"
    original = await members.start(network={}, consensus=UNSET)
    await original.group.execute(Counter.Increment(7))
    await original.group.backup(backup)
    await original.stop()
    hosts = []
    for number, address in enumerate(addresses):
        directory = members._directory / f"restored-{number}"
        restore = [
            "log",
            "restore",
            str(backup),
            "--new-cluster",
            "--yes",
            "--data-dir",
            str(directory),
        ]
        assert await asyncio.to_thread(main, restore) == 0
        hosts.append(await join(members, address, addresses, directory=directory))
    for host in hosts:
        await host.group.when().online()
        with pytest.raises(Offline, match="until it has 2 durable members"):
            await host.group.execute(Counter.Increment(1), timeout=1)
    kept, emptied = hosts
    await emptied.stop()
    shutil.rmtree(emptied.directory)
    await (await emptied.start()).when().voter()
    assert (await kept.group.execute(Counter.Increment(1))).result == 8


@pytest.mark.parametrize(
    "settings",
    [
        {"listen": "127.0.0.1:0"},
        {"storage": "memory"},
        {"consensus": fast(bootstrap_expect=1)},
    ],
    ids=str,
)
async def test_single_node_bootstraps(members: Members, settings) -> None:
    member = await join(members, **{"listen": loopback_addresses(1)[0], **settings}, bootstrap=[])
    await member.group.when().online()


@pytest.mark.parametrize(
    ("names", "listed"),
    [
        ({"me": ["127.0.0.1"]}, 0),
        ({"me": ["127.0.0.1"], "b": ["127.0.0.2"], "also-b": ["127.0.0.2"]}, 1),
        ({"b": ["127.0.0.2", "::1"]}, 1),
        ({"all": [f"127.0.0.{number}" for number in range(1, 6)]}, 4),
    ],
    ids=["own", "twice", "two families", "many hosts"],
)
async def test_names_count_as_their_hosts(
    members: Members, names: dict[str, list[str]], listed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resolver, "_getaddrinfo", lambda address: names[address.host])
    (port,) = free_ports(1)
    member = await join(members, f"127.0.0.1:{port}", [f"{name}:{port}" for name in names])
    status = member.network.discovery().bootstrap_status
    await until(lambda: not status().is_dialling)
    assert len(status().hosts) == listed
    await waits_with(member, f"1 of {3 if listed == 4 else 2} nodes")


async def test_peer_that_answers_at_several_addresses_counts_once(members: Members) -> None:
    first = await members.join(network={}, memory_links=True, consensus=UNSET)
    aliases = ["alias-1", "alias-2", "alias-3"]
    listening = members.world.hub.listening
    listening.update(dict.fromkeys(aliases, listening[first.addresses[0]]))
    second = await members.add(network={"bootstrap": aliases}, memory_links=True)
    await until(lambda: len(second.network.discovery().bootstrap_status().hosts) == 1)


async def test_durable_and_volatile_nodes_say_why_they_cannot_bootstrap(members: Members) -> None:
    addresses = loopback_addresses(3)
    for address, storage in zip(addresses, [None, "memory", "memory"], strict=True):
        consensus = fast(election_timeout=1.0, bootstrap_expect=3 if storage else None)
        await join(members, address, addresses, storage=storage, consensus=consensus)
    for member in members:
        problem = await waits_with(member, "durable and in-memory nodes cannot bootstrap together")
        assert "or memory on all of them" in problem.remedy


async def test_config_in_code_keeps_the_configured_bootstrap_expect(members: Members) -> None:
    node = (await members.add()).node
    node.consensus = {"bootstrap_expect": 3}
    stage = node.groups.with_key(KEY).with_consensus_config(fast(bootstrap_expect=1))
    async with stage.join() as group:
        await group.when().online()
    async with stage.with_state_machine(Counter()).with_consensus_config(fast()).join() as group:
        await until(lambda: view_of(group) is not None)
        assert view_of(group).bootstrap_progress.expected == 3
    with pytest.raises(ConfigError, match=r"bootstrap_expect \(3\) must not exceed max_voters"):
        stage.with_consensus_config(ConsensusConfig(max_voters=1))
