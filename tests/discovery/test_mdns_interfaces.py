"""mDNS follows a host's interfaces. Each node is a process in a network namespace."""

import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from mosaik.errors import ConfigError
from tests.deploy.hosts import wait_for
from tests.processes.support.namespaces import NetworkNamespace, NetworkNamespaces

pytest.importorskip("zeroconf")

pytestmark = [pytest.mark.slow, pytest.mark.root]

NODE = """
import asyncio
from mosaik import Network

async def main():
    async with Network("interfaces", listen="0.0.0.0:4433", mdns=True) as node:
        node.discovery().watch(lambda catalog: print([each.addresses for each in catalog.peers()]))
        print("started")
        await asyncio.sleep(400)

asyncio.run(main())
"""


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as cleanup:
        yield cleanup


@pytest.fixture
def hosts(stack: ExitStack) -> NetworkNamespaces:
    try:
        return stack.enter_context(NetworkNamespaces(2))
    except ConfigError as error:
        pytest.skip(str(error))


def ip(host: NetworkNamespace, *commands: str) -> None:
    script = "\n".join(commands).encode()
    subprocess.run(["ip", "-n", host.namespace, "-batch", "-"], input=script, check=True)


def start(stack: ExitStack, host: NetworkNamespace, directory: Path) -> Callable[[], str]:
    """Start a node, and return a function that reads the addresses of the peers that it has met."""
    path = directory / host.namespace
    with path.open("w") as output:
        node = subprocess.Popen([*host.python_command(()), "-uc", NODE], stdout=output)
    stack.enter_context(node)
    stack.callback(node.kill)
    wait_for(lambda: "started" in path.read_text())
    return path.read_text


def test_nodes_meet_again_after_both_are_renumbered(
    stack: ExitStack, hosts: NetworkNamespaces, tmp_path: Path
) -> None:
    met, _ = (start(stack, host, tmp_path) for host in hosts)
    wait_for(lambda: hosts[1].address in met())
    for number, host in enumerate(hosts, 1):
        ip(host, "address flush dev eth0", f"address add 10.7.0.{number}/24 dev eth0")
    wait_for(lambda: "10.7.0.2:" in met())


def test_nodes_meet_on_the_last_of_many_interfaces_when_it_comes_up(
    stack: ExitStack, hosts: NetworkNamespaces, tmp_path: Path
) -> None:
    for number, host in enumerate(hosts, 1):
        ip(host, "link delete eth0")
        for each in range(25):
            ip(
                host,
                f"link add a{each} up type veth peer name b{each}",
                f"link set b{each} up",
                f"address add 10.{number}.{each}.1/24 dev a{each}",
            )
    ip(hosts[0], f"link add lan up type veth peer name lan netns {hosts[1].namespace}")
    for number, host in enumerate(hosts, 1):
        ip(host, f"address add 10.7.0.{number}/24 dev lan")
    met, _ = (start(stack, host, tmp_path) for host in hosts)
    ip(hosts[1], "link set lan up")
    wait_for(lambda: "10.7.0.2:" in met())
