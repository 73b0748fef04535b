"""Members behind a real one-to-one NAT, in network namespaces."""

import asyncio
import shutil
import subprocess
from collections.abc import Generator
from contextlib import ExitStack
from pathlib import Path

import pytest

from mosaik.errors import ConfigError
from tests.processes.support.namespaces import NetworkNamespace, NetworkNamespaces, run_tool

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.real_time]

MEMBER = """
import asyncio, sys
from mosaik import ConsensusConfig, GroupKey, Network
from mosaik.machines import Counter

async def main():
    async with Network("nat", listen="0.0.0.0:4433", bootstrap=sys.argv[1:]) as network:
        builder = network.groups().with_key(GroupKey.from_secret(bytes(range(32))))
        builder = builder.with_consensus_config(ConsensusConfig(bootstrap_expect=2))
        async with builder.with_state_machine(Counter()).join() as group:
            await group.when().online()
            await group.execute(Counter.Increment(1))
            print(*network.addresses, flush=True)
            await asyncio.to_thread(sys.stdin.read)

asyncio.run(main())
"""


def inside(host: NetworkNamespace, *commands: str) -> None:
    script = "\n".join(commands)
    hint = "a NAT needs `nft` (nftables), and a kernel that supports it"
    run_tool("ip", "netns", "exec", host.namespace, "sh", "-ec", script, hint=hint)


def put_behind(router: NetworkNamespace, host: NetworkNamespace, subnet: str) -> None:
    """Move a host into a private subnet. The router's address becomes the host's public address."""
    public = router.address.partition(":")[0]
    inside(
        router,
        f"ip link add private type veth peer name private netns {host.namespace}",
        f"ip address add {subnet}.1/24 dev private",
        "ip link set private up",
        "echo 1 > /proc/sys/net/ipv4/ip_forward",
        "nft add table ip nat",
        "nft 'add chain ip nat inward { type nat hook prerouting priority -100; }'",
        "nft 'add chain ip nat outward { type nat hook postrouting priority 100; }'",
        f"nft add rule ip nat inward ip daddr {public} dnat to {subnet}.2",
        f"nft add rule ip nat outward ip saddr {subnet}.2 snat to {public}",
        "ip route add blackhole default",  # As on the internet, a private address never answers.
    )
    inside(
        host,
        "ip link delete eth0",
        f"ip address add {subnet}.2/24 dev private",
        "ip link set private up",
        f"ip route add default via {subnet}.1",
    )


@pytest.fixture
def hosts() -> Generator[NetworkNamespaces]:
    """Two routers, and then the host behind each of them."""
    if shutil.which("nft") is None:
        pytest.skip("a NAT needs the command `nft` (nftables)")
    with ExitStack() as stack:
        try:
            hosts = stack.enter_context(NetworkNamespaces(4))
            for number in (0, 1):
                put_behind(hosts[number], hosts[number + 2], f"192.168.{number}")
        except ConfigError as error:
            pytest.skip(str(error))
        yield hosts


async def test_members_behind_nats_form_a_group_without_advertise(
    hosts: NetworkNamespaces, tmp_path: Path
) -> None:
    """Both need a NAT, because a member that can dial its peer's announced address bonds anyway."""
    processes: list[asyncio.subprocess.Process] = []
    try:
        for number in (2, 3):
            command = [*hosts[number].python_command(()), "-c", MEMBER]
            processes.append(
                await asyncio.create_subprocess_exec(
                    *command,
                    hosts[0].address,
                    hosts[1].address,
                    cwd=tmp_path,
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                )
            )
        async with asyncio.timeout(90):
            announced = [await each.stdout.readline() for each in processes if each.stdout]
        assert [line.strip() for line in announced] == [b"192.168.0.2:4433", b"192.168.1.2:4433"]
    finally:
        for process in processes:
            if process.returncode is None:
                process.kill()
            await process.communicate(b"")
