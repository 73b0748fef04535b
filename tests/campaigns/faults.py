"""The faults that workloads add to those of `Cluster.faults`, and what they are built from.

A built-in kind lasts for a drawn time, and aims at the cluster's own group. These aim at any group, and last
until the workload has seen what its checks need, such as writes that make the victim's state stale.
"""

import asyncio
import shutil
import signal
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final, NamedTuple

from mosaik.errors import DialError, GroupError
from mosaik.testing import ClusterNode
from mosaik.testing.processes.fault_kinds import KINDS
from tests.campaigns.group import CampaignGroup
from tests.processes.support.suspension import SUSPEND

LEADER_FAULTS: Final = ("pause", "partition", "kill")


class Fault(NamedTuple):
    """A function that injects a fault and undoes it. Without one, ``name`` is a built-in kind."""

    name: str
    inject: Callable[[], Awaitable[object]] | None = None


BUILT_IN: Final = [Fault(name) for name in KINDS]


async def kill(*nodes: ClusterNode) -> None:
    """Kill nodes, and assert that they had not crashed before. A restart would hide such a crash."""
    await asyncio.gather(*(node.kill() for node in nodes))
    for node in nodes:
        status = node.process.exit_status
        assert status == -signal.SIGKILL, f"{node.name} exited on its own, with status {status}"


@asynccontextmanager
async def failed_leader(group: CampaignGroup, fault: str) -> AsyncGenerator[None]:
    """Inject a fault into the leader, enter once it has a successor, and undo the fault on exit.

    Besides `LEADER_FAULTS` there is "suspend", for a cluster that has the wrapper of `suspension`. As
    with a virtual machine, the leader resumes before the traffic that it has missed is sent again.
    """
    async with failed_node(group, await group.leader(), fault):
        yield


@asynccontextmanager
async def failed_node(
    group: CampaignGroup, victim: ClusterNode, fault: str
) -> AsyncGenerator[None]:
    """Do as `failed_leader` to any node. Enter once one of the others leads."""
    cluster = group.cluster
    if fault == "pause":
        victim.pause()
    elif fault == "suspend":
        victim.process.send_signal(SUSPEND)
        cluster.partition([victim])
    elif fault == "partition":
        cluster.partition([victim])
    else:
        await kill(victim)
    await group.leader(among=group.others(victim))
    yield
    if fault == "pause":
        victim.resume()
    elif fault == "suspend":
        victim.resume()
        await group.until(lambda: not group.leader_term(victim))
        cluster.heal()
    elif fault == "partition":
        cluster.heal()
    else:
        await victim.start()
    await group.wait_online()


async def replace_voter(groups: Sequence[CampaignGroup], node: ClusterNode) -> None:
    """Start a killed node without its disk, and give it the vote of its former identity in every group."""
    former = str(node.peer)
    shutil.rmtree(node.data_dir)
    await node.start()

    async def replace(group: CampaignGroup) -> None:
        async with asyncio.timeout(group.timeout), group.operator() as operator:
            while True:
                with suppress(GroupError, DialError):  # The leader may not have noticed the kill.
                    roles = {each.peer: each.role for each in (await operator.status()).members}
                    if former in roles:
                        await operator.remove(former)
                    elif roles.get(str(node.peer)) == "voter":
                        await operator.forget(former)  # A purge would wait for its files.
                        return
                await asyncio.sleep(0.2)

    await asyncio.gather(*map(replace, groups))
