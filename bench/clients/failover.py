"""What a new client costs the members, and how long many clients take to survive their leader.

It uses only public names, so that it also runs against older versions of the library.
"""

import asyncio
import time
from pathlib import Path
from statistics import median
from typing import Final

from bench.clients.processes import key_value_group, workers
from bench.processes import cpu_seconds
from bench.report import table
from mosaik.testing import Cluster

__all__ = ["run"]

_CLIENTS_PER_PROCESS: Final = 10
#: The new clients that start at each member. Processor time is counted in ticks of 10 ms.
_NEW_CLIENTS: Final = 50
#: Seconds in which busy clients move to the leader.
_SETTLE: Final = 6.0
#: Seconds after the failover at which leases are checked. It exceeds their TTL.
_OBSERVE: Final = 11.0


async def run(directory: Path, storage: str, *, processes: int, runs: int) -> str:
    """Measure a new group in each run, and return a table."""
    costs: list[float] = []
    outages: list[float] = []
    lost = 0
    for number in range(runs):
        async with key_value_group(directory / f"failover-{number}", storage) as cluster:
            costs.append(await _cost_of_new_client(cluster) * 1000)
            seconds, leases = await _fail_over(cluster, processes)
            outages.append(seconds)
            lost += leases
    clients = f"{processes * _CLIENTS_PER_PROCESS} clients in {processes} processes"
    rows = {
        f"seconds from the leader's death until {clients} have made a call": outages,
        "ms of the members' CPU for a new client's first result": costs,
    }
    lines = [[f"`{storage}`", "median", "least", "most"]]
    for title, values in rows.items():
        lines.append([title, f"{median(values):.2f}", f"{min(values):.2f}", f"{max(values):.2f}"])
    return "\n\n".join([table(lines, labels=1), f"Leases lost: {lost}."])


def _config(cluster: Cluster, number: int) -> str:
    """Return a member's file. A client that reads it dials that member first."""
    return str(cluster.directory / f"{cluster.nodes[number % len(cluster.nodes)].name}.toml")


async def _cost_of_new_client(cluster: Cluster) -> float:
    """Return the members' CPU seconds for a client that connects, reads once and closes."""
    pids = [node.process.pid for node in cluster.nodes]
    count = _NEW_CLIENTS * len(pids)
    async with workers(cluster.directory, 1) as (worker,):
        for number in range(len(pids)):  # A member's first client also pays for its service.
            await worker.request("first_result", target=_config(cluster, number), key="k")
        before = cpu_seconds(pids)
        for number in range(count):
            await worker.request("first_result", target=_config(cluster, number), key="k")
        return (cpu_seconds(pids) - before) / count


async def _fail_over(cluster: Cluster, processes: int) -> tuple[float, int]:
    """Kill the leader. Return the seconds until every client has written, and the leases lost."""
    async with workers(cluster.directory, processes) as crowd:
        for number, worker in enumerate(crowd):
            target = _config(cluster, number)
            await worker.request("hold", target=target, clients=_CLIENTS_PER_PROCESS, timeout=120)
        until = time.monotonic() + _SETTLE
        await asyncio.gather(*(each.request("read", until=until, timeout=120) for each in crowd))
        leader = await cluster.leader()
        killed_at = time.monotonic()
        await leader.kill()
        written = await asyncio.gather(*(each.request("write", timeout=120) for each in crowd))
        await asyncio.sleep(_OBSERVE)
        lost = await asyncio.gather(*(each.request("lost") for each in crowd))
    return max(written) - killed_at, sum(lost)
