"""Start three nodes at once, with no addresses, and check that they form exactly one group.

Run it as root: `python -m tests.discovery.mdns_starts ROUNDS`. Each node is a process in a network
namespace of its own, and a client in a fourth must find the group. No multicast leaves their bridge.
The processes serve all rounds. In each, a node has a new identity, port and store.
"""

import asyncio
import logging
import sys
import tempfile
import time
from contextlib import AsyncExitStack
from typing import Final

from mosaik import Client, ConsensusConfig, GroupKey, Network
from mosaik.machines import KeyValue
from mosaik.machines.key_value import Put
from tests.processes.support.namespaces import NetworkNamespaces

__all__ = ["run"]

_KEY: Final = GroupKey.from_secret("three nodes without addresses")
_CONSENSUS: Final = ConsensusConfig(bootstrap_expect=3, bootstrap_delay=0.1, election_timeout=1.0)
_TIMEOUT: Final = 60.0


async def _node() -> None:
    with tempfile.TemporaryDirectory() as directory:
        async with Network("mdns", data_dir=directory, listen="0.0.0.0:0", mdns=True) as network:
            stage = network.groups().with_key(_KEY).with_consensus_config(_CONSENSUS)
            group = stage.with_state_machine(KeyValue()).with_log_storage("sqlite").join()
            await group.when().online()
            await group.execute(Put("node", b""))
            report = await group.inspect()
            voters = sum(member.role == "voter" for member in report.members)
            print(report.cluster_id, voters, flush=True)
            await asyncio.to_thread(sys.stdin.readline)


async def _client() -> None:
    async with Client("mdns", mdns=True, key=_KEY, machine=KeyValue(), timeout=_TIMEOUT) as client:
        await client.execute(Put("client", b""))
    print("written", flush=True)
    await asyncio.to_thread(sys.stdin.readline)


async def _exchange(children: list[asyncio.subprocess.Process]) -> list[str]:
    """Tell all processes to take their next step, and return the line that each prints."""
    for child in children:
        assert child.stdin is not None
        child.stdin.write(b"\n")
    async with asyncio.timeout(_TIMEOUT):
        return [(await each.stdout.readline()).decode().strip() for each in children if each.stdout]


async def _end(child: asyncio.subprocess.Process) -> None:
    if child.returncode is None:
        child.kill()
    await child.communicate()


async def run(rounds: int) -> None:
    """Run the rounds. Raise `ConfigError` without the privilege, and `AssertionError` on a failure."""
    pipe = asyncio.subprocess.PIPE
    async with AsyncExitStack() as stack:
        children: list[asyncio.subprocess.Process] = []
        hosts = stack.enter_context(NetworkNamespaces(4))
        for host, role in zip(hosts, ("node", "node", "node", "client"), strict=True):
            command = [*host.python_command(()), "-m", "tests.discovery.mdns_starts", role]
            children.append(await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe))
            stack.push_async_callback(_end, children[-1])
        assert await _exchange(children) == ["ready"] * 4
        for number in range(1, rounds + 1):
            started_at = time.monotonic()
            *groups, client = await _exchange(children)
            assert len(set(groups)) == 1, f"round {number}: several groups: {groups}"
            assert (groups[0].split()[1:], client) == (["3"], "written"), (number, groups, client)
            print(f"round {number}: one group of three, in {time.monotonic() - started_at:.1f} s")
            assert await _exchange(children) == ["ready"] * 4


def _serve(role: str) -> None:
    logging.getLogger("mosaik").setLevel(logging.ERROR)
    sys.stdin.readline()
    print("ready", flush=True)
    while sys.stdin.readline():
        asyncio.run(_node() if role == "node" else _client())
        print("ready", flush=True)


if __name__ == "__main__":
    if sys.argv[1].isdigit():
        asyncio.run(run(int(sys.argv[1])))
    else:
        _serve(sys.argv[1])
