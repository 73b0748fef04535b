"""Nodes that listen on all interfaces, in network namespaces with several interfaces."""

import asyncio
import ctypes
import os
import subprocess
import threading
from collections.abc import AsyncGenerator, Generator
from concurrent.futures import Future
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

import pytest

from mosaik import Network
from mosaik.errors import ConfigError
from mosaik.transport import resolver
from tests.processes.support.namespaces import NetworkNamespace, NetworkNamespaces
from tests.support.probes import discovery_of
from tests.waiting import until

pytestmark = pytest.mark.root

EVERYWHERE = "0.0.0.0:4433"


@pytest.fixture
def hosts() -> Generator[NetworkNamespaces]:
    """Three hosts on one switch, without a default route."""
    with ExitStack() as stack:
        try:
            namespaces = stack.enter_context(NetworkNamespaces(3))
        except ConfigError as error:
            pytest.skip(str(error))
        yield namespaces


def ip(host: NetworkNamespace, *commands: str) -> None:
    script = "\n".join(commands)
    subprocess.run(["ip", "-n", host.namespace, "-batch", "-"], input=script, text=True, check=True)


def add_dead_end(host: NetworkNamespace) -> None:
    """Add a second interface that has the default route and reaches no peer."""
    ip(
        host,
        "link add uplink type veth peer name nowhere",
        "address add 192.168.9.1/24 dev uplink",
        "link set uplink up",
        "link set nowhere up",
        "route add default via 192.168.9.254",
    )


@asynccontextmanager
async def node(host: NetworkNamespace, listen: str, *bootstrap: str) -> AsyncGenerator[Network]:
    """Run a node on a thread inside the host's namespace. From outside, read only its discovery catalog."""
    started: Future[Network] = Future()
    stop: Future[None] = Future()

    async def run() -> None:
        async with Network("test", listen=listen, bootstrap=bootstrap) as network:
            started.set_result(network)
            await asyncio.wrap_future(stop)

    def enter_and_run() -> None:
        try:
            with Path("/run/netns", host.namespace).open() as namespace:
                if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0):
                    raise OSError(os.strerror(ctypes.get_errno()))
            asyncio.run(run())
        except Exception as error:
            started.set_exception(error)

    thread = threading.Thread(target=enter_and_run)
    thread.start()
    try:
        yield await asyncio.wrap_future(started)
    finally:
        stop.set_result(None)
        await asyncio.to_thread(thread.join)


async def announces(network: Network, to: Network, *addresses: str) -> None:
    """Wait until a peer's entry for the node has exactly these addresses."""
    seen: list[tuple[str, ...]] = [()]

    def holds() -> bool:
        signed = discovery_of(to)._table.get(network.peer)
        seen[0] = () if signed is None else signed.entry.addresses
        return seen[0] == addresses

    try:
        await until(holds)
    except TimeoutError:
        pytest.fail(f"announced {seen[0]}, not {addresses}")


@pytest.mark.slow
@pytest.mark.parametrize("listen", [EVERYWHERE, "[::]:4433"])
@pytest.mark.parametrize("dead_end", [False, True], ids=["no default route", "default elsewhere"])
async def test_wildcard_nodes_announce_the_addresses_that_reach_each_other(
    hosts: NetworkNamespaces, listen: str, dead_end: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first node has no bootstrap address, the second a numeric one, the third a name."""

    def look_up(_: object) -> list[str]:
        return [hosts[0].address.partition(":")[0]]

    monkeypatch.setattr(resolver, "_getaddrinfo", look_up)
    for host in hosts if dead_end else ():
        add_dead_end(host)
    async with (
        node(hosts[0], listen) as first,
        node(hosts[1], listen, hosts[0].address) as second,
        node(hosts[2], listen, "first.example:4433") as third,
    ):
        await announces(first, third, hosts[0].address)
        await announces(second, third, hosts[1].address)
        await announces(third, second, hosts[2].address)
        await until(lambda: third.peer in second.discovery().neighbours())


@pytest.mark.slow
async def test_first_node_announces_each_network_with_peers(
    hosts: NetworkNamespaces,
) -> None:
    ip(
        hosts[0],
        f"link add direct type veth peer name direct netns {hosts[2].namespace}",
        "address add 10.231.78.1/24 dev direct",
        "link set direct up",
    )
    ip(
        hosts[2],
        "link set eth0 down",
        "address add 10.231.78.3/24 dev direct",
        "link set direct up",
    )
    async with (
        node(hosts[0], EVERYWHERE) as first,
        node(hosts[1], EVERYWHERE, hosts[0].address) as second,
    ):
        await announces(first, second, hosts[0].address)
        async with node(hosts[2], EVERYWHERE, "10.231.78.1:4433") as third:
            await announces(first, third, hosts[0].address, "10.231.78.1:4433")


@pytest.mark.slow
async def test_ipv6_nodes_without_default_route_announce_their_addresses(
    hosts: NetworkNamespaces,
) -> None:
    try:
        for number in (0, 1):
            ip(hosts[number], f"address add fd77::{number + 1}/64 dev eth0 nodad")
    except subprocess.CalledProcessError:
        pytest.skip("this system has no IPv6")
    async with (
        node(hosts[0], "[::]:4433") as first,
        node(hosts[1], "[::]:4433", "[fd77::1]:4433") as second,
    ):
        await announces(first, second, "[fd77::1]:4433")
        await announces(second, first, "[fd77::2]:4433")


async def test_node_without_peers_announces_its_interfaces_or_else_loopback(
    hosts: NetworkNamespaces,
) -> None:
    add_dead_end(hosts[0])
    ip(hosts[1], "link set eth0 down")
    async with node(hosts[0], EVERYWHERE) as two, node(hosts[1], EVERYWHERE) as none:
        await until(
            lambda: two.discovery().me().addresses == ("192.168.9.1:4433", hosts[0].address)
        )
        assert none.discovery().me().addresses == ("127.0.0.1:4433",)


@pytest.mark.slow
async def test_address_without_a_route_is_logged_as_unreachable(
    hosts: NetworkNamespaces, caplog: pytest.LogCaptureFixture
) -> None:
    async with node(hosts[0], EVERYWHERE, "10.99.0.1:4433"):
        await until(lambda: "unreachable (Network is unreachable)" in caplog.text)
