"""What strangers cost a group: puts while each member gets a flood of abandoned TLS handshakes.

The flood comes from a process of its own, on loopback, and ends by itself. It sends an ordinary
ClientHello, waits for the first byte of the reply and disconnects.
"""

import asyncio
import ssl
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from statistics import median
from typing import Final

from bench.alternation import in_turns
from bench.groups.client import WARM_UP
from bench.groups.compare import Measurement
from bench.groups.mosaik_client import connect
from bench.groups.on_mosaik import Mosaik
from bench.groups.relay import direct_routes
from bench.groups.system import Workload
from bench.load import ClosedLoop
from bench.processes import cpu_seconds, run_client
from bench.report import table
from mosaik.transport.address import HostPort
from mosaik.transport.tls import STRANGER_BURST

__all__ = ["run"]

_WORKLOADS: Final = (Workload("put", 1), Workload("put", 256))
#: The handshakes that are in progress with each member at any time.
_AT_A_TIME: Final = 32
#: Each member's CPU seconds of flood before a measurement, in which it uses up its allowance for bursts.
_LEAD: Final = 1.5 * STRANGER_BURST
#: Seconds beyond the measurement after which a flood ends if nothing has stopped it.
_MARGIN: Final = 60.0


async def run(storage: str, *, runs: int, seconds: float) -> str:
    """Measure one group with and without the flood in ``runs`` pairs, and return a table."""
    system = Mosaik(storage)
    lines = [[storage, "flood", "puts/s", "p50 ms", "p99 ms", "members' CPU µs per put"]]
    with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as directory:
        try:
            await system.start(Path(directory), direct_routes())
            await _measure(system, _WORKLOADS[-1], 1.0)  # The first run grows the store.
            for workload in _WORKLOADS:
                quiet: list[Measurement] = []
                flooded: list[Measurement] = []
                sides = (_measure, quiet), (_measure_flooded, flooded)
                for _, (measure, results) in in_turns(sides, runs):
                    results.append(await measure(system, workload, seconds))
                before, during = _medians(quiet), _medians(flooded)
                ratios = [one / other for one, other in zip(during, before, strict=True)]
                for name, values in (("no", before), ("yes", during), ("ratio", ratios)):
                    cells = (f"{value:,.2f}" for value in values)
                    lines.append([f"{workload.outstanding} in flight", name, *cells])
        finally:
            await system.stop()
    return table(lines, labels=2)


async def _measure(system: Mosaik, workload: Workload, seconds: float) -> Measurement:
    """Run the client in this process. While another one starts, a flood would count, but no put."""
    target = system.target([system.addresses[await system.leader()]])
    loop = ClosedLoop(seconds, WARM_UP)
    async with connect(target, workload, loop.done) as send:
        before = cpu_seconds(system.pids)
        sample = await loop.run(send, workload.outstanding)
        return Measurement(sample, cpu_seconds(system.pids) - before, 0.0)


async def _measure_flooded(system: Mosaik, workload: Workload, seconds: float) -> Measurement:
    lead_ends_at = cpu_seconds(system.pids) + _LEAD * len(system.pids)
    async with asyncio.TaskGroup() as tasks:
        duration = str(seconds + _MARGIN)
        flood = tasks.create_task(run_client(int, __name__, duration, *system.addresses))
        while cpu_seconds(system.pids) < lead_ends_at:
            assert not flood.done(), "the flood did not use up the members' allowance"
            await asyncio.sleep(0.1)
        measured = await _measure(system, workload, seconds)
        assert flood.cancel(), "the flood ended before the measurement"
    return measured


def _medians(runs: Sequence[Measurement]) -> list[float]:
    return [
        median(each.sample.rate for each in runs),
        median(each.sample.p50 for each in runs),
        median(each.sample.p99 for each in runs),
        median(1e6 * each.members_cpu / each.sample.completed for each in runs),
    ]


async def _flood(seconds: float, ports: Sequence[int]) -> int:
    """Abandon handshakes for some seconds, and return the number that the members answered."""
    outgoing, context = ssl.MemoryBIO(), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="stranger").do_handshake()
    hello, answered, ends_at = outgoing.read(), 0, time.monotonic() + seconds

    async def abandon(port: int) -> None:
        nonlocal answered
        while time.monotonic() < ends_at:
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(hello)
            with suppress(OSError):
                async with asyncio.timeout(ends_at - time.monotonic()):
                    reply = await reader.read(1)
                    answered += len(reply)
            writer.transport.abort()

    await asyncio.gather(*(abandon(port) for port in ports for _ in range(_AT_A_TIME)))
    return answered


if __name__ == "__main__":
    targets = [HostPort.parse(address).port for address in sys.argv[2:]]
    print(asyncio.run(_flood(float(sys.argv[1]), targets)))
