"""A client finds a working member behind shared and stale addresses, and outlasts passing refusals.

The synchronous tests use the simulator, because it has balancers and slow links.
"""

import asyncio
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from mosaik import ConsensusConfig, GroupKey, Operator
from mosaik.client import connection, router
from mosaik.client.search import MemberSearch
from mosaik.errors import DialError, WrongKey
from mosaik.machines import Counter, NoOp
from mosaik.primitives.ids import PeerId
from mosaik.protocol.clients.wire import Member
from mosaik.services.server import acceptor
from tests.client.processes import AnyClient, ClientProcess, Clients, with_clients
from tests.coordination.cluster import Cluster
from tests.simulation.world.network import BALANCERS, address_of
from tests.simulation.world.node import GROUP_KEY, NETWORK_ID, SimNode
from tests.support.fakes import KEY
from tests.support.members import SERVING, Members, Settings
from tests.support.probes import router_of
from tests.waiting import until

OTHER_KEY = GroupKey.from_secret("the key of another group")


async def add(client: AnyClient) -> Any:
    return (await client.execute(Counter.Increment(1))).result


def nothing(*_: object) -> list[str]:
    return []


def land_on(node: SimNode, clients: Clients, balancer: str) -> ClientProcess:
    for _ in range(50):
        process = clients.new(bootstrap=[balancer])
        process.run(lambda client: client.connect())
        if process.client.member == node.peer_id:
            return process
    raise AssertionError("no client was sent to the node")


def restart(cluster: Cluster, node: SimNode, join_gap: float) -> None:
    node.crash()
    node.join_gap = join_gap
    node.start()
    cluster.run_for(0.1)


@pytest.mark.slow
@pytest.mark.parametrize("balancer", BALANCERS)
def test_client_of_a_balancer_leaves_a_member_that_is_cut_off(balancer: str) -> None:
    with with_clients() as (cluster, clients):
        alone = cluster.followers[0]
        cluster.isolate(alone)
        cluster.run_for(10)
        assert land_on(alone, clients, balancer).run(add) == 1


@pytest.mark.slow
@pytest.mark.parametrize("balancer", BALANCERS[:2])
def test_client_leaves_a_cut_off_member_although_only_the_balancer_is_reachable(
    balancer: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(MemberSearch, "learn", nothing)
    monkeypatch.setattr(router, "addresses_of", nothing)
    test_client_of_a_balancer_leaves_a_member_that_is_cut_off(balancer)


@pytest.mark.slow
@pytest.mark.parametrize("balancer", BALANCERS[:2])
def test_refusal_by_some_nodes_of_a_balancer_is_not_final(balancer: str) -> None:
    with with_clients() as (cluster, clients):
        leader = cluster.leader
        for node in cluster.followers:
            restart(cluster, node, join_gap=1000)
        cluster.run_for(5)
        for _ in range(9):
            process = clients.new(bootstrap=[balancer])
            process.run(lambda client: client.connect())
            assert process.client.member == leader.peer_id


def test_operator_of_a_balancer_reaches_the_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MemberSearch, "learn", nothing)
    with with_clients() as (cluster, clients):

        async def ask(client: AnyClient) -> str:
            options: Any = {"key": GROUP_KEY, "transport": client._make_transport}
            async with Operator(NETWORK_ID, bootstrap=[BALANCERS[1]], **options) as operator:
                return (await operator.status()).role

        for turn in range(3):
            cluster.world.network._turn = turn
            assert clients.new().run(ask) == "leader"


@pytest.mark.slow
def test_stale_addresses_do_not_delay_a_bootstrap_address_that_comes_back() -> None:
    with with_clients() as (cluster, clients):
        node = cluster.followers[0]
        process = clients.new(node, timeout=60)
        process.run(add)
        others = [each for each in cluster.nodes if each is not node]
        process.cut_off(*others)
        listening = cluster.world.network.listening
        stale = {f"stale:{n}": listening[address_of(others[0].peer_id)] for n in range(64)}
        listening |= stale
        search = router_of(process.client)._search
        search.learn(Mock(cluster=search.cluster.id, members=[Member(PeerId.random(), (*stale,))]))
        assert stale.keys() & search.addresses()
        node.crash()
        task = process.start(add)
        cluster.run_for(2)
        node.start()
        started = cluster.now
        assert cluster.finish(task) == 2
        assert cluster.now - started < 4  # Dialling all stale addresses takes 19 s.


def test_client_of_a_failed_leader_waits_for_a_slow_handshake_instead_of_starting_another() -> None:
    with with_clients() as (cluster, clients):
        leader, network = cluster.leader, cluster.world.network
        process = clients.new(leader, *cluster.followers)
        process.run(add)
        network.extra_delay[process.client.peer] = 0.2
        leader.crash()
        cluster.run_for(0.3)
        contacted: set[object] = set()

        def is_connected() -> bool:
            own = (link for link in network.links if link.remote == process.client.peer)
            contacted.update(link for link in own if not link.closed)
            return process.client.member is not None

        cluster.run_until(is_connected)
        assert len(contacted) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("delay", "least", "most"), [(0, 0, 1), (0.4, 2, 5)])
def test_client_of_a_leaderless_member_waits_longer_after_a_slow_handshake(
    delay: float, least: float, most: float
) -> None:
    with with_clients() as (cluster, clients):
        alone, network = cluster.followers[0], cluster.world.network
        cluster.isolate(alone)
        cluster.run_for(10)
        process = clients.new(alone)
        network.extra_delay[process.client.peer] = delay
        process.run(lambda client: client.connect())
        del network.extra_delay[process.client.peer]
        started = cluster.now
        assert process.run(add) == 1
        assert least < cluster.now - started < most


@pytest.mark.slow_variants
@pytest.mark.parametrize("stagger", [0, 0.25], ids=["operator", "client"])
def test_slow_handshake_does_not_let_a_silent_address_hold_up_the_search(stagger: float) -> None:
    dialled_at: dict[str, float] = {}

    async def connect(address: str, _: set[PeerId]) -> Any:
        dialled_at.setdefault(address, asyncio.get_running_loop().time())
        await asyncio.sleep(3 if address == "silent" else 1)
        return Mock(status=Mock(cluster=b"", is_stranded=False))

    async def find(_: AnyClient) -> None:
        search = MemberSearch(connect, ["slow"], stagger)
        for among in (["slow"], ["silent", "healthy"]):
            await search.find(lambda _: True, print, among=among)

    with with_clients() as (_, clients):
        clients.new().run(find)
    assert dialled_at["healthy"] - dialled_at["silent"] == pytest.approx(stagger, abs=0.1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("answers", "duration", "redials"),
    [(48, 0.1, 0), (24, 0.1, 24), (0, 0.1, 48), (48, 0.6, 8)],
    ids=["healthy", "falls silent", "silent", "slow"],
)
def test_clients_in_the_queue_of_an_address_dial_the_next_only_if_it_is_silent(
    answers: int, duration: float, redials: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    dialled: list[str] = []

    async def authenticate(_: object, address: str, *__: object) -> Any:
        dialled.append(address)
        is_silent = address == "first" and dialled.count(address) > answers
        await asyncio.sleep(600 if is_silent else duration)
        return Mock(), Mock(election_timeout=1.0, status=Mock(cluster=b"", is_stranded=False))

    async def rush(_: AnyClient) -> None:
        dispatchers = [Mock(member=Mock(connection=None)) for _ in range(48)]
        routers = [
            router.Router(AsyncMock(), Mock(machine=None), ["first", "second"], each)
            for each in dispatchers
        ]
        searches = [each._search.find(lambda _: True, print) for each in routers]
        for each in routers:
            each._task.cancel()
        assert all(await asyncio.wait_for(asyncio.gather(*searches), 10))

    with with_clients() as (_, clients):
        monkeypatch.setattr(connection, "authenticate", authenticate)
        clients.new().run(rush)
    assert dialled.count("second") == redials


@pytest.mark.slow
@pytest.mark.parametrize(("was_connected", "join_gap"), [(True, 20), (False, 2)])
def test_call_waits_between_the_joins_of_nodes_without_data_directory(
    was_connected: bool, join_gap: float
) -> None:
    with with_clients() as (cluster, clients):
        process = clients.new(timeout=40)
        if was_connected:
            process.run(lambda client: client.connect())
        for node in cluster.nodes:
            restart(cluster, node, join_gap)
        assert process.run(add) == 1


@pytest.mark.slow
def test_key_that_was_accepted_is_wrong_once_it_has_been_refused_for_long(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(router, "_CONFIRM_REVERSAL", 5)
    with with_clients() as (cluster, clients):
        process = clients.new(timeout=30)
        process.run(add)
        for node in cluster.nodes:
            restart(cluster, node, join_gap=1000)
        with pytest.raises(WrongKey):
            process.run(add)


@pytest.mark.slow
@pytest.mark.parametrize("first_key", [OTHER_KEY, KEY], ids=["other key", "same key"])
async def test_node_does_not_refuse_a_new_client_of_a_group_that_it_has_run(
    first_key: GroupKey, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    monkeypatch.setattr(acceptor, "_STARTING", 0)
    monkeypatch.setattr(router, "_CONFIRM_REFUSAL", 0)
    members.defaults.update(SERVING | Settings(directory=tmp_path, storage="sqlite"))
    member = await members.add(key=first_key, machine=NoOp)

    async def connect(key: GroupKey, timeout: float) -> None:
        async with member.client(Counter(), key=key, timeout=timeout):
            pass

    for is_restart in (False, True):
        await member.open()
        member.join()
        if not is_restart:
            with pytest.raises(WrongKey):
                await connect(GroupKey.generate(), 60)
            counter = await members.start(host=member.network)
            await counter.stop()
        with pytest.raises(DialError, match="not running here"):
            await connect(KEY, 0.3)
        async with asyncio.timeout(30):
            with pytest.raises(WrongKey):
                await connect(GroupKey.generate(), 60)
        await member.stop()


async def test_new_client_waits_while_a_first_start_awaits_its_first_group(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    monkeypatch.setattr(acceptor, "_STARTING", 0)
    monkeypatch.setattr(router, "_CONFIRM_REFUSAL", 0)
    members.defaults.update(SERVING)
    member = await members.add()
    client = member.client(Counter(), timeout=60)
    call = client.execute(Counter.Increment(1))
    member.join(key=OTHER_KEY, consensus=ConsensusConfig(bootstrap_expect=3))
    await until(lambda: client._dispatcher().member.dial_error is not None)
    await asyncio.sleep(0.01)
    await members.join(host=member.network)
    assert (await call).result == 1
    await client.close()
