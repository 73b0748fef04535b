"""Without `bootstrap_expect`, one slip does not give a group on fixed ports a second cluster."""

import asyncio
import shutil

import pytest

from mosaik import ConfigError, ConsensusConfig, GroupKey, Offline
from mosaik.cli import main
from mosaik.groups import Observer
from mosaik.machines import Counter
from mosaik.testing import free_ports
from mosaik.transport import resolver
from tests.platforms import needs_linux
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


@pytest.mark.slow
async def test_host_with_another_key_is_no_second_leader_in_memory(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    addresses = loopback_addresses(3)
    first, second = [await join(members, it, addresses, storage="memory") for it in addresses[:2]]
    stray = await join(members, addresses[2], addresses, key=GroupKey.generate(), storage="memory")
    await first.group.when().online()
    names = [f"{it.network.discovery().me().label} at {it.addresses[0]}" for it in (first, second)]
    names.sort(key=lambda name: name.rpartition(" ")[2])
    problem = await waits_with(stray, f"listed nodes with another key: {', '.join(names)}")
    assert "1 more of the listed nodes must answer" in problem.message
    assert "has met no other node with its key" in problem.message
    await until(lambda: "listed nodes with another key" in caplog.text)


@pytest.mark.slow
async def test_waiting_node_says_why_each_listed_node_has_not_answered(members: Members) -> None:
    addresses = loopback_addresses(5)
    waiting, _ = [await join(members, each, addresses) for each in addresses[:2]]
    stray = await join(members, addresses[2], addresses, key=GroupKey.generate())
    idle = await members.add(network={"listen": addresses[3], "bootstrap": addresses})
    stray_name, idle_name = (it.network.discovery().me().label for it in (stray, idle))
    problem = await waits_with(
        waiting,
        f"listed nodes that are down or unreachable: {addresses[4]}; "
        f"listed nodes that run without this group: {idle_name} at {addresses[3]}; "
        f"listed nodes with another key: {stray_name} at {addresses[2]}",
    )
    assert "3 more of the listed nodes must answer" in problem.message
    assert "set bootstrap_expect" in problem.remedy
    assert "A value below the number of nodes gives up the protection" in problem.remedy
    await idle.stop()
    await waits_with(waiting, f"down or unreachable: {', '.join(sorted(addresses[3:]))};")


@pytest.mark.slow
async def test_empty_hosts_wait_for_the_listed_host_with_the_data(members: Members) -> None:
    addresses = loopback_addresses(3)
    holder = await join(
        members, addresses[0], addresses, consensus=fast(election_timeout=1.0, bootstrap_expect=1)
    )
    await holder.group.when().online()
    await holder.group.execute(Counter.Increment(7))
    await holder.stop()
    empty = [await join(members, each, addresses) for each in addresses[1:]]
    unlisted = await join(members, "127.0.0.1:0", addresses[1:])
    await waits_with(empty[0], f"down or unreachable: {addresses[0]}")
    await waits_with(unlisted, "have not answered")
    await holder.start()
    for each in *empty, unlisted:
        await each.group.when().online()
        assert await each.group.query(Counter.Value()) == 7


@pytest.mark.slow
async def test_empty_majority_beside_the_last_log_points_to_recovery(members: Members) -> None:
    addresses = loopback_addresses(3)
    kept, *emptied = [await join(members, each, addresses) for each in addresses]
    await asyncio.gather(*(group.when().online() for group in members.groups))
    await kept.group.execute(Counter.Increment(7))
    await members.stop()
    for each in emptied:
        shutil.rmtree(each.directory)
    for each in kept, *emptied:
        await each.open()
        each.join()
    await report_with(kept.group, lambda it: "mosaik recover" in str(it.problems))
    report = await report_with(
        emptied[0].group, lambda it: "that peer's status" in str(it.problems)
    )
    assert not any("bootstrap_expect" in each.remedy for each in report.problems)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("voter", "other"),
    [
        ({}, {"consensus": UNSET._replace(leadership=Observer())}),
        ({}, {"storage": "memory"}),
        ({"storage": "memory"}, {"consensus": UNSET._replace(leadership=Observer())}),
    ],
    ids=["observers", "members in memory", "observers of a group in memory"],
)
async def test_listed_nodes_that_cannot_vote_have_answered(members: Members, voter, other) -> None:
    addresses = loopback_addresses(3)
    first = await join(members, addresses[0], addresses, **voter)
    rest = [await join(members, each, addresses, **other) for each in addresses[1:]]
    await asyncio.gather(*(each.group.when().online() for each in (first, *rest)))
    assert (await first.group.execute(Counter.Increment(7))).result == 7
    assert len(view_of(first.group).configuration.voters) == 1


@pytest.mark.slow
@needs_linux("several loopback addresses")
async def test_hosts_of_one_name_answer_although_they_announce_other_names(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    hosts = {f"db-{number}": [f"127.0.0.{number}"] for number in (1, 2, 3)}
    names = hosts | {"all": [host for (host,) in hosts.values()]}
    monkeypatch.setattr(resolver, "_getaddrinfo", lambda address: names[address.host])
    (port,) = free_ports(1)

    async def start(name: str) -> Member:
        network = {"listen": f"{names[name][0]}:{port}", "advertise": [f"{name}:{port}"]}
        return await members.join(
            network={**network, "bootstrap": [f"all:{port}"]}, consensus=UNSET
        )

    first, _ = await start("db-1"), await start("db-2")
    await waits_with(first, f"down or unreachable: 127.0.0.3:{port}.")
    await start("db-3")
    await first.group.when().online()
    assert len(view_of(first.group).configuration.voters) == 3


@pytest.mark.slow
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


@pytest.mark.slow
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


@pytest.mark.slow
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


@pytest.mark.slow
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
    await waits_with(member, f"{listed} more of the listed nodes" if listed else "1 of 2 nodes")


async def test_peer_that_answers_at_several_addresses_counts_once(members: Members) -> None:
    first = await members.join(network={}, memory_links=True, consensus=UNSET)
    aliases = ["alias-1", "alias-2", "alias-3"]
    listening = members.world.hub.listening
    listening.update(dict.fromkeys(aliases, listening[first.addresses[0]]))
    second = await members.add(network={"bootstrap": aliases}, memory_links=True)
    await until(lambda: len(second.network.discovery().bootstrap_status().hosts) == 1)


@pytest.mark.slow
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
