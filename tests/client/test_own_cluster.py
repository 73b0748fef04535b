"""A client or an operator stays with its cluster beside a restored copy, and follows a real successor."""

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from mosaik import Client, Digest, Operator
from mosaik.client import search
from mosaik.discovery import mdns
from mosaik.errors import DialError, MosaikError, Offline, QueryOffline
from mosaik.machines import Counter
from mosaik.primitives.peer import SecretKey
from tests.support.fakes import fast
from tests.support.members import Member, Members, Settings
from tests.support.probes import replica_of, router_of, view_of
from tests.waiting import leave_time, until

ONE = Counter.Increment(1)
#: The counter in the backup, and in production afterwards.
BACKED_UP, LATEST = 7, 1000


def addresses_of(*members: Member) -> list[str]:
    return [each.addresses[0] for each in members]


def dialling(*peers: Member, expect: int = 2) -> Settings:
    """Return the settings of a node that is told of only these peers."""
    network = {"bootstrap": addresses_of(*peers)}
    return Settings(network=network, memory_links=True, consensus=fast(bootstrap_expect=expect))


async def boot(*stopped: Member) -> None:
    """Start members again at their addresses, without waiting for a quorum."""
    for member in stopped:
        await member.open()
        member.join()


async def start_production(members: Members) -> list[Member]:
    """Start two voters, and take a backup that lacks their last command."""
    first = await members.join(dialling())
    second = await members.join(dialling(first))
    await first.group.when().online()
    await first.group.execute(Counter.Increment(BACKED_UP))
    await first.group.backup(first.directory.with_name("backup"))
    await first.group.execute(Counter.Increment(LATEST - BACKED_UP))
    await second.group.query(Counter.Value())
    return [first, second]


async def start_copy(members: Members, *peers: Member) -> Member:
    """Restore the backup as a new cluster, which bonds with the given members."""
    root = members[0].directory.parent
    await Operator.restore(root / "backup", "sqlite", data_dir=root / "copy", new_cluster=True)
    copy = await members.start(dialling(*peers, expect=1), directory=root / "copy")
    await until(lambda: len(copy.group.bonds()) >= len(peers))
    return copy


def move_key(stopped: Member, name: str) -> Path:
    """Return a new data directory whose node will have the address of this member."""
    directory = stopped.directory.with_name(name)
    directory.mkdir(mode=0o700)
    (stopped.directory / "key").rename(directory / "key")
    return directory


@asynccontextmanager
async def callers_of(
    *members: Member, timeout: float = 5
) -> AsyncGenerator[tuple[Client[Any, Any, Any], Operator]]:
    """Yield a client and an operator that have the addresses of these members, and have dialled none."""
    client = members[0].client(Counter(), bootstrap=addresses_of(*members), timeout=timeout)
    operator = members[0].operator(bootstrap=addresses_of(*members), timeout=1)
    try:
        yield client, operator
    finally:
        await asyncio.gather(client.close(), operator.close())


async def failure_of(call: Awaitable[object], *kinds: type[MosaikError]) -> str:
    """Return the message of the error that a call must raise."""
    try:
        result = await call
    except kinds as error:
        return str(error)
    raise AssertionError(f"the call was served: {result}")


def use_mdns(monkeypatch: pytest.MonkeyPatch, addresses: Sequence[str]) -> None:
    """Let mDNS find the addresses that the list holds at the time."""

    async def browse(
        _: Digest, attempt: Callable[[str], Coroutine[Any, Any, None]], __: object
    ) -> None:
        await asyncio.gather(*map(attempt, addresses))

    def require_nothing(*, is_tcp: bool) -> None:
        pass

    monkeypatch.setattr(search, "_browse", browse)
    monkeypatch.setattr(mdns, "require_mdns", require_nothing)


# -- the rules -------------------------------------------------------------------------------------


async def members_name_only_their_configuration(members: Members) -> None:
    production = await start_production(members)
    await start_copy(members, *production)
    async with callers_of(production[0]) as (client, operator):
        await client.connect()
        await operator.status()
        for known in (router_of(client)._search, operator._search):
            assert {*known.addresses()} == {*addresses_of(*production)}


async def address_from_a_member_does_not_lead_to_another_cluster(members: Members) -> None:
    """The second host is reused for the copy, while the client's only configured member is down."""
    first, second = await start_production(members)
    async with callers_of(first, timeout=2) as (client, operator):
        await client.query(Counter.Value())
        await operator.status()
        reused = second.addresses
        await asyncio.gather(first.stop(), second.stop())
        move_key(second, "copy")
        assert (await start_copy(members)).addresses == reused
        assert "is not a configured address" in await failure_of(client.execute(ONE), Offline)
        assert "is not a configured address" in await failure_of(operator.status(), DialError)


async def cluster_without_a_quorum_keeps_its_clients(members: Members) -> None:
    """The survivor has restarted, so it does not even know what is committed."""
    first, second = await start_production(members)
    copy = await start_copy(members, first, second)
    async with callers_of(first, copy, timeout=3) as (client, operator):
        assert await client.query(Counter.Value()) == LATEST
        await operator.status()
        members.world.hub.separate(client.peer, copy.peer)
        await asyncio.gather(first.stop(), second.stop())
        await boot(first)
        await until(lambda: first.group.term and client.member == first.peer)
        members.world.hub.heal()
        remedy = f"while the member at {first.addresses[0]} answers"
        assert remedy in await failure_of(client.execute(ONE), Offline)
        assert remedy in await failure_of(client.query(Counter.Value()), QueryOffline)
        assert remedy in await failure_of(operator.revoke("anyone"), Offline)
        await boot(second)
        await first.group.when().online()
        assert (await client.execute(ONE)).result == LATEST + 1


async def client_of_an_empty_node_is_not_served_by_the_cluster_that_it_joins(
    members: Members,
) -> None:
    first, second = await start_production(members)
    async with callers_of(first) as (client, operator):
        await client.query(Counter.Value())
        await operator.status()
        await asyncio.gather(first.stop(), second.stop())
        empty = await members.join(dialling(), directory=move_key(second, "empty"))
        await until(lambda: client.member == empty.peer and view_of(empty.group))
        assert "not a member of cluster" in await failure_of(operator.revoke("anyone"), Offline)
        query = client.query(Counter.Value())
        await start_copy(members, empty)
        await empty.group.when().online()
        await failure_of(query, QueryOffline)


async def first_address_decides_the_cluster_of_an_operator(members: Members) -> None:
    """The copy's file lists production too, and its own member is slower."""
    production = await start_production(members)
    copy = await start_copy(members, *production)
    async with copy.operator(bootstrap=addresses_of(copy, *production), timeout=1) as operator:
        members.world.hub.separate(operator._credentials.secret.peer, copy.peer)
        status = asyncio.create_task(operator.status())
        await leave_time(0.3)
        members.world.hub.heal()
        assert [each.peer for each in (await status).members] == [copy.peer.hex()]


async def client_does_not_return_to_a_cluster_that_it_has_left(members: Members) -> None:
    """The old hosts boot again while the restored node is down."""
    first, second = await start_production(members)
    copy = await start_copy(members)
    addresses = addresses_of(first, copy)
    async with callers_of(first, copy) as (client, operator):
        assert await client.query(Counter.Value()) == LATEST
        await operator.status()
        await asyncio.gather(first.stop(), second.stop())
        assert await client.query(Counter.Value()) == BACKED_UP
        await operator.status()
        await copy.stop()
        await boot(first, second)
        await first.group.when().online()
        assert "open a new client" in await failure_of(client.query(Counter.Value()), QueryOffline)
        assert "open a new client" in await failure_of(operator.status(), DialError)
        async with first.client(Counter(), bootstrap=addresses, timeout=5) as new:
            assert await new.query(Counter.Value()) == LATEST
        waiting = client.execute(ONE)
        await leave_time(1)
        await boot(copy)
        assert (await waiting).result == BACKED_UP + 1


Rule = Callable[[Members], Awaitable[None]]
RULES: list[Rule] = [
    members_name_only_their_configuration,
    cluster_without_a_quorum_keeps_its_clients,
    address_from_a_member_does_not_lead_to_another_cluster,
    client_of_an_empty_node_is_not_served_by_the_cluster_that_it_joins,
    client_does_not_return_to_a_cluster_that_it_has_left,
    first_address_decides_the_cluster_of_an_operator,
]


@pytest.mark.slow_variants
@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.__name__)
async def test_rule_holds(rule: Rule, members: Members) -> None:
    async with asyncio.timeout(60):
        await rule(members)


# -- following ---------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("is_silent", [False, True], ids=["stopped", "silent"])
async def test_client_and_operator_follow_a_restore_at_a_configured_address_with_a_warning(
    is_silent: bool, caplog: pytest.LogCaptureFixture, members: Members
) -> None:
    async with asyncio.timeout(60):
        production = await start_production(members)
        copy = await start_copy(members)
        async with callers_of(production[0], copy, timeout=10) as (client, operator):
            assert await client.query(Counter.Value()) == LATEST
            assert len((await operator.status()).members) == 2
            if is_silent:
                callers = [client.peer, operator._credentials.secret.peer]
                members.world.hub.partition(callers, [each.peer for each in production])
            else:
                await asyncio.gather(*(each.stop() for each in production))
            assert await client.query(Counter.Value()) == BACKED_UP
            assert len((await operator.status()).members) == 1
    warnings = [it for it in caplog.records if "following the new cluster" in it.getMessage()]
    assert [each.levelno for each in warnings] == [logging.WARNING] * 2
    assert "do not restore this backup on the other hosts" in caplog.text


@pytest.mark.slow
async def test_client_follows_a_new_cluster_in_memory_past_a_member_that_reports_the_loss(
    members: Members,
) -> None:
    async with asyncio.timeout(60):
        members.defaults["storage"] = "memory"
        first = await members.join(dialling(expect=3))
        others = [await members.join(dialling(first, expect=3)) for _ in range(2)]
        await first.group.when().online()
        successor = await members.join(dialling(expect=1))
        async with callers_of(first, successor, timeout=20) as (client, operator):
            await client.execute(Counter.Increment(LATEST))
            assert await first.group.query(Counter.Value()) == LATEST
            assert len((await operator.status()).members) == 3
            for each in others:
                members.world.hub.crash(each.peer)
                await each.stop()
            await until(lambda: client.member == first.peer)
            await boot(*others)
            state = replica_of(first.group).state
            await until(lambda: state.last_view and state.last_view.lost)
            assert (await client.execute(ONE)).result == 1
            assert (await operator.status()).role == "leader"


@pytest.mark.slow
@pytest.mark.parametrize("has_address", [False, True])
async def test_client_follows_a_cluster_from_mdns_only_without_addresses_and_survivors(
    has_address: bool, monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    async with asyncio.timeout(60):
        first, second = await start_production(members)
        copy = await start_copy(members)
        announced = addresses_of(first, second)
        use_mdns(monkeypatch, announced)
        bootstrap = first.addresses if has_address else ()
        async with first.client(Counter(), bootstrap=bootstrap, mdns=True, timeout=3) as client:
            assert await client.query(Counter.Value()) == LATEST
            announced += addresses_of(copy)
            await second.stop()
            await failure_of(client.query(Counter.Value()), QueryOffline)
            await first.stop()
            if has_address:
                await failure_of(client.query(Counter.Value()), QueryOffline)
            else:
                assert await client.query(Counter.Value()) == BACKED_UP


@pytest.mark.slow
async def test_new_client_prefers_a_slow_configured_member_to_a_cluster_from_mdns(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    async with asyncio.timeout(60):
        first, _ = await start_production(members)
        use_mdns(monkeypatch, addresses_of(await start_copy(members)))
        identity = SecretKey.generate()
        members.world.hub.separate(identity.peer, first.peer)
        asyncio.get_running_loop().call_later(1, members.world.hub.heal)
        async with first.client(Counter(), mdns=True, identity=identity, timeout=5) as it:
            assert await it.query(Counter.Value()) == LATEST


@pytest.mark.slow
async def test_members_without_a_quorum_neither_forward_to_a_copy_nor_join_it(
    members: Members,
) -> None:
    async with asyncio.timeout(60):
        first, second = await start_production(members)
        copy = await start_copy(members, first, second)
        await second.stop()
        await until(lambda: first.group.leader is None)
        await failure_of(first.group.execute(ONE, timeout=5), Offline)
        await boot(second)
        await first.group.when().online()
        assert await first.group.query(Counter.Value()) == LATEST
        assert await copy.group.query(Counter.Value()) == BACKED_UP
