"""A client or an operator stays with its cluster beside a restored copy, and follows a real successor."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from mosaik import Client, Digest, Group, Network, Operator
from mosaik.client import search
from mosaik.client.own_cluster import OwnCluster
from mosaik.client.router import Router
from mosaik.discovery import mdns
from mosaik.errors import DialError, MosaikError, Offline, QueryOffline
from mosaik.machines import Counter
from mosaik.primitives.peer import SecretKey
from mosaik.services.server import affiliation, operator_protocol
from mosaik.services.server.connection import ClientConnection
from mosaik.transport import MemoryHub
from tests.planting import Bug, bug, edits, returns, skips
from tests.support.fakes import KEY, fast
from tests.support.probes import replica_of, view_of
from tests.waiting import leave_time, until

ONE = Counter.Increment(1)
#: The counter in the backup, and in production afterwards.
BACKED_UP, LATEST = 7, 1000


class Node(NamedTuple):
    network: Network
    group: Group[Any, Any, Any]
    address: str

    async def stop(self) -> None:
        await self.group.close()
        await self.network.close()


class Hosts:
    """Nodes with one key on one in-memory network."""

    def __init__(self, directory: Path) -> None:
        self.hub, self.directory = MemoryHub(), directory
        self.nodes: list[Node] = []
        self.open: list[Client[Any, Any, Any] | Operator] = []

    async def start(
        self, name: str, *peers: Node, expect: int = 1, storage: str = "sqlite"
    ) -> Node:
        """Start the node of a directory, which keeps its address."""
        network = Network(
            "test",
            transport=self.hub.bind,
            data_dir=self.directory / name,
            bootstrap=[each.address for each in peers],
        )
        await network.start()
        builder = (
            network.groups().with_key(KEY).with_consensus_config(fast(bootstrap_expect=expect))
        )
        group = builder.with_state_machine(Counter()).with_log_storage(storage).join()
        self.nodes.append(Node(network, group, network.addresses[0]))
        return self.nodes[-1]

    async def production(self, storage: str = "sqlite") -> list[Node]:
        """Start two voters, and take a backup that lacks their last command."""
        first = await self.start("first", expect=2, storage=storage)
        second = await self.start("second", first, expect=2, storage=storage)
        await first.group.when().online()
        await first.group.execute(Counter.Increment(BACKED_UP))
        await first.group.backup(self.directory / "backup")
        await first.group.execute(Counter.Increment(LATEST - BACKED_UP))
        await second.group.query(Counter.Value())
        return [first, second]

    async def copy(self, *peers: Node) -> Node:
        """Restore the backup as a new cluster, which bonds with the given nodes."""
        backup, directory = self.directory / "backup", self.directory / "copy"
        await Operator.restore(backup, "sqlite", data_dir=directory, new_cluster=True)
        copy = await self.start("copy", *peers, expect=2)
        await copy.group.when().online()
        await until(lambda: len(copy.group.bonds()) >= len(peers))
        return copy

    def client(self, *nodes: Node, timeout: float = 5) -> Client[Any, Any, Any]:
        client = Client("test", machine=Counter(), **self._options(nodes, timeout))
        self.open.append(client)
        return client

    def operator(self, *nodes: Node) -> Operator:
        operator = Operator("test", **self._options(nodes, 1))
        self.open.append(operator)
        return operator

    def _options(self, nodes: Sequence[Node], timeout: float) -> dict[str, Any]:
        addresses = [each.address for each in nodes]
        return {"bootstrap": addresses, "key": KEY, "timeout": timeout, "transport": self.hub.bind}


@asynccontextmanager
async def open_hosts(directory: Path) -> AsyncGenerator[Hosts]:
    hosts = Hosts(directory)
    try:
        async with asyncio.timeout(60):
            yield hosts
    finally:
        hosts.hub.heal()
        await asyncio.gather(*(each.close() for each in hosts.open))
        await asyncio.gather(*(each.stop() for each in hosts.nodes))


async def failure_of(call: Awaitable[object], *kinds: type[MosaikError]) -> str:
    """Return the message of the error that a call must raise."""
    try:
        result = await call
    except kinds as error:
        return str(error)
    raise AssertionError(f"the call was served: {result}")


def use_mdns(monkeypatch: pytest.MonkeyPatch, nodes: Sequence[Node]) -> None:
    """Let mDNS find the nodes that the list holds at the time."""

    async def browse(
        _: Digest, attempt: Callable[[str], Coroutine[Any, Any, None]], __: object
    ) -> None:
        await asyncio.gather(*(attempt(each.address) for each in nodes))

    def require_nothing(*, is_tcp: bool) -> None:
        pass

    monkeypatch.setattr(search, "_browse", browse)
    monkeypatch.setattr(mdns, "require_mdns", require_nothing)


# -- the rules, each of which must fail with its planted bugs ----------------------------------------


async def members_name_only_their_configuration(hosts: Hosts) -> None:
    production = await hosts.production()
    await hosts.copy(*production)
    client, operator = hosts.client(production[0]), hosts.operator(production[0])
    await client.connect()
    await operator.status()
    assert client._running is not None
    for known in (client._running[2]._search, operator._search):
        assert {*known.addresses()} == {each.address for each in production}


async def address_from_a_member_does_not_lead_to_another_cluster(hosts: Hosts) -> None:
    """The second host is reused for the copy, while the client's only configured member is down."""
    first, second = await hosts.production()
    client, operator = hosts.client(first, timeout=2), hosts.operator(first)
    await client.query(Counter.Value())
    await operator.status()
    await asyncio.gather(first.stop(), second.stop())
    (hosts.directory / "copy").mkdir(mode=0o700)
    (hosts.directory / "second" / "key").rename(hosts.directory / "copy" / "key")
    assert (await hosts.copy()).address == second.address
    assert "is not a configured address" in await failure_of(client.execute(ONE), Offline)
    assert "is not a configured address" in await failure_of(operator.status(), DialError)


async def cluster_without_a_quorum_keeps_its_clients(hosts: Hosts) -> None:
    """The survivor has restarted, so it does not even know what is committed."""
    first, second = await hosts.production()
    copy = await hosts.copy(first, second)
    client, operator = hosts.client(first, copy, timeout=3), hosts.operator(first, copy)
    assert await client.query(Counter.Value()) == LATEST
    await operator.status()
    hosts.hub.separate(client.peer, copy.network.peer)
    await asyncio.gather(first.stop(), second.stop())
    first = await hosts.start("first", expect=2)
    await until(lambda: first.group.term and client.member == first.network.peer)
    hosts.hub.heal()
    remedy = f"while the member at {first.address} answers"
    assert remedy in await failure_of(client.execute(ONE), Offline)
    assert remedy in await failure_of(client.query(Counter.Value()), QueryOffline)
    assert remedy in await failure_of(operator.revoke("anyone"), Offline)
    await hosts.start("second", first, expect=2)
    await first.group.when().online()
    assert (await client.execute(ONE)).result == LATEST + 1


async def client_of_an_empty_node_is_not_served_by_the_cluster_that_it_joins(hosts: Hosts) -> None:
    first, second = await hosts.production()
    client, operator = hosts.client(first), hosts.operator(first)
    await client.query(Counter.Value())
    await operator.status()
    await asyncio.gather(first.stop(), second.stop())
    (hosts.directory / "empty").mkdir(mode=0o700)
    (hosts.directory / "second" / "key").rename(hosts.directory / "empty" / "key")
    empty = await hosts.start("empty", expect=2)
    await until(lambda: client.member == empty.network.peer and view_of(empty.group))
    assert "not a member of cluster" in await failure_of(operator.revoke("anyone"), Offline)
    query = client.query(Counter.Value())
    await hosts.copy(empty)
    await empty.group.when().online()
    await failure_of(query, QueryOffline)


async def first_address_decides_the_cluster_of_an_operator(hosts: Hosts) -> None:
    """The copy's file lists production too, and its own member is slower."""
    production = await hosts.production()
    copy = await hosts.copy(*production)
    operator = hosts.operator(copy, *production)
    hosts.hub.separate(operator._credentials.secret.peer, copy.network.peer)
    status = asyncio.create_task(operator.status())
    await leave_time(0.3)
    hosts.hub.heal()
    assert [each.peer for each in (await status).members] == [copy.network.peer.hex()]


async def client_does_not_return_to_a_cluster_that_it_has_left(hosts: Hosts) -> None:
    """The old hosts boot again while the restored node is down."""
    first, second = await hosts.production()
    copy = await hosts.copy()
    client, operator = hosts.client(first, copy), hosts.operator(first, copy)
    assert await client.query(Counter.Value()) == LATEST
    await operator.status()
    await asyncio.gather(first.stop(), second.stop())
    assert await client.query(Counter.Value()) == BACKED_UP
    await operator.status()
    await copy.stop()
    first = await hosts.start("first", expect=2)
    await hosts.start("second", first, expect=2)
    await first.group.when().online()
    assert "open a new client" in await failure_of(client.query(Counter.Value()), QueryOffline)
    assert "open a new client" in await failure_of(operator.status(), DialError)
    assert await hosts.client(first, copy).query(Counter.Value()) == LATEST
    waiting = client.execute(ONE)
    await leave_time(1)
    await hosts.start("copy", expect=2)
    assert (await waiting).result == BACKED_UP + 1


Rule = Callable[[Hosts], Awaitable[None]]
RULES: dict[Rule, list[Bug]] = {
    members_name_only_their_configuration: [
        bug("every bond is named", edits(affiliation.read_affiliation, "it.remote in peers", "1"))
    ],
    cluster_without_a_quorum_keeps_its_clients: [
        bug("any cluster is accepted", returns(OwnCluster.accepts, True)),
        bug("a survivor is ignored", edits(OwnCluster._follow, "survivor is not None", "False")),
        bug(
            "a member knows its cluster only with a quorum",
            edits(affiliation.read_affiliation, "state.log_cluster", "state.cluster"),
            edits(ClientConnection.__init__, "state.log_cluster", "state.cluster"),
        ),
    ],
    address_from_a_member_does_not_lead_to_another_cluster: [
        bug("any address counts", edits(OwnCluster.admit, "address in self._configured", "True"))
    ],
    client_of_an_empty_node_is_not_served_by_the_cluster_that_it_joins: [
        bug(
            "the connection outlives the join",
            edits(ClientConnection.run, "self._cluster.value != self._welcomed_to", "False"),
            edits(Router._run, "not self._search.cluster.accepts(current.status.cluster)", "0"),
        ),
        bug("the operator's request waits for the join", skips(operator_protocol._require_cluster)),
    ],
    client_does_not_return_to_a_cluster_that_it_has_left: [
        bug(
            "a left cluster is followed",
            edits(OwnCluster._follow, "cluster in self._left", "False"),
        )
    ],
    first_address_decides_the_cluster_of_an_operator: [
        bug("the fastest decides", edits(Operator.__init__, "head_start=_GRACE", "head_start=0"))
    ],
}


@pytest.mark.slow_variants
@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.__name__)
async def test_rule_holds(rule: Rule, tmp_path: Path) -> None:
    async with open_hosts(tmp_path) as hosts:
        await rule(hosts)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "planted"),
    [pytest.param(rule, each, id=each.name) for rule, bugs in RULES.items() for each in bugs],
)
async def test_rule_fails_with_planted_bug(
    rule: Rule, planted: Bug, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    planted.plant(monkeypatch)
    async with open_hosts(tmp_path) as hosts:
        with pytest.raises(AssertionError):
            await rule(hosts)


# -- following ---------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("is_silent", [False, True], ids=["stopped", "silent"])
async def test_client_and_operator_follow_a_restore_at_a_configured_address_with_a_warning(
    is_silent: bool, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with open_hosts(tmp_path) as hosts:
        production = await hosts.production()
        copy = await hosts.copy()
        client = hosts.client(production[0], copy, timeout=10)
        operator = hosts.operator(production[0], copy)
        assert await client.query(Counter.Value()) == LATEST
        assert len((await operator.status()).members) == 2
        if is_silent:
            callers = [client.peer, operator._credentials.secret.peer]
            hosts.hub.partition(callers, [each.network.peer for each in production])
        else:
            await asyncio.gather(*(each.stop() for each in production))
        assert await client.query(Counter.Value()) == BACKED_UP
        assert len((await operator.status()).members) == 1
    warnings = [it for it in caplog.records if "following the new cluster" in it.getMessage()]
    assert [each.levelno for each in warnings] == [logging.WARNING] * 2
    assert "do not restore this backup on the other hosts" in caplog.text


@pytest.mark.slow
async def test_client_follows_a_new_cluster_in_memory_past_a_member_that_reports_the_loss(
    tmp_path: Path,
) -> None:
    async with open_hosts(tmp_path) as hosts:
        first = await hosts.start("first", expect=3, storage="memory")
        others = [await hosts.start(name, first, expect=3, storage="memory") for name in "ab"]
        await first.group.when().online()
        successor = await hosts.start("successor", storage="memory")
        client = hosts.client(first, successor, timeout=20)
        operator = hosts.operator(first, successor)
        await client.execute(Counter.Increment(LATEST))
        assert await first.group.query(Counter.Value()) == LATEST
        assert len((await operator.status()).members) == 3
        for each in others:
            hosts.hub.crash(each.network.peer)
            await each.stop()
        await until(lambda: client.member == first.network.peer)
        for name in "ab":
            await hosts.start(name, first, expect=3, storage="memory")
        state = replica_of(first.group).state
        await until(lambda: state.last_view and state.last_view.lost)
        assert (await client.execute(ONE)).result == 1
        assert (await operator.status()).role == "leader"


@pytest.mark.slow
@pytest.mark.parametrize("has_address", [False, True])
async def test_client_follows_a_cluster_from_mdns_only_without_addresses_and_survivors(
    has_address: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_hosts(tmp_path) as hosts:
        first, second = await hosts.production()
        copy = await hosts.copy()
        announced = [first, second]
        use_mdns(monkeypatch, announced)
        options = hosts._options([first] if has_address else [], timeout=3)
        async with Client("test", machine=Counter(), mdns=True, **options) as client:
            assert await client.query(Counter.Value()) == LATEST
            announced.append(copy)
            await second.stop()
            await failure_of(client.query(Counter.Value()), QueryOffline)
            await first.stop()
            if has_address:
                await failure_of(client.query(Counter.Value()), QueryOffline)
            else:
                assert await client.query(Counter.Value()) == BACKED_UP


@pytest.mark.slow
async def test_new_client_prefers_a_slow_configured_member_to_a_cluster_from_mdns(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_hosts(tmp_path) as hosts:
        first, _ = await hosts.production()
        use_mdns(monkeypatch, [await hosts.copy()])
        identity = SecretKey.generate()
        hosts.hub.separate(identity.peer, first.network.peer)
        asyncio.get_running_loop().call_later(1, hosts.hub.heal)
        options = hosts._options([first], timeout=5)
        async with Client("test", machine=Counter(), mdns=True, identity=identity, **options) as it:
            assert await it.query(Counter.Value()) == LATEST


@pytest.mark.slow
async def test_members_without_a_quorum_neither_forward_to_a_copy_nor_join_it(
    tmp_path: Path,
) -> None:
    async with open_hosts(tmp_path) as hosts:
        first, second = await hosts.production()
        copy = await hosts.copy(first, second)
        await second.stop()
        await until(lambda: first.group.leader is None)
        await failure_of(first.group.execute(ONE, timeout=5), Offline)
        await hosts.start("second", first, expect=2)
        await first.group.when().online()
        assert await first.group.query(Counter.Value()) == LATEST
        assert await copy.group.query(Counter.Value()) == BACKED_UP
