"""Runs the workers of `bench.streams.worker`, and formats their results."""

from __future__ import annotations

import asyncio
import shutil
import sys
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from statistics import median
from typing import Final

import msgspec

from bench.alternation import in_turns
from bench.processes import ClientFailed, resident_mib
from bench.report import table
from bench.streams.worker import Result
from mosaik.testing import free_ports

__all__ = ["run"]

Process = asyncio.subprocess.Process

SYSTEMS: Final = {
    "mosaik": "mosaik, with TLS",
    "nats": "nats-py through nats-server, unencrypted",
    "zmq": "pyzmq with CURVE, blocking sockets",
}
#: Seconds between two items when latency is measured.
PAUSE: Final = 0.001


@asynccontextmanager
async def _process(*command: str, errors: int | None = None) -> AsyncGenerator[Process]:
    process = await asyncio.create_subprocess_exec(
        *command, stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE, stderr=errors
    )
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate(b"")


@asynccontextmanager
async def _workers(
    system: str, roles: Sequence[str], items: int, pause: float = 0.0
) -> AsyncGenerator[list[Process]]:
    """Start a producer and its consumers, and wait until those are ready."""
    [port] = map(str, free_ports(1))
    async with AsyncExitStack() as stack:
        if system == "nats":
            command = (_nats_server() or "", "--addr", "127.0.0.1", "--port", port)
            server = await stack.enter_async_context(
                _process(*command, errors=asyncio.subprocess.STDOUT)
            )
            while b"Server is ready" not in await _line(server):
                pass
        worker = (sys.executable, "-m", "bench.streams.worker", system)
        arguments = (port, str(items), str(pause), str(len(roles) - 1))
        workers = [
            await stack.enter_async_context(_process(*worker, it, *arguments)) for it in roles
        ]
        for each in workers[1:]:
            await _line(each)
        yield workers


def _nats_server() -> str | None:
    return shutil.which("nats-server") or shutil.which("nats-server", path="/usr/sbin")


async def _line(process: Process) -> bytes:
    assert process.stdout is not None
    if not (line := await asyncio.wait_for(process.stdout.readline(), 300)):
        raise ClientFailed("a process of the streams benchmark ended early")
    return line


async def _results(producer: Process, *consumers: Process) -> list[Result]:
    assert producer.stdin is not None
    producer.stdin.write(b"go\n")
    return [msgspec.json.decode(await _line(it), type=Result) for it in (producer, *consumers)]


async def _measure(system: str, items: int, pause: float = 0.0, consumers: int = 1) -> list[Result]:
    async with _workers(system, ["producer", *["consumer"] * consumers], items, pause) as workers:
        return await _results(*workers)


async def _rivals(items: int, runs: int) -> str:
    systems = [name for name in SYSTEMS if name != "nats" or _nats_server()]
    loaded: dict[str, list[Result]] = {name: [] for name in systems}
    single: dict[str, list[Result]] = {name: [] for name in systems}
    for _, name in in_turns(systems, runs):
        loaded[name].append((await _measure(name, items))[1])
        single[name].append((await _measure(name, max(items // 500, 10), PAUSE))[1])
    rates = {name: median(it.rate for it in loaded[name]) for name in systems}
    lines = [
        [
            SYSTEMS[name],
            f"{rates[name]:,.0f}",
            f"{rates['mosaik'] / rates[name]:.2f}",
            f"{median(it.median for it in single[name]) * 1e6:,.0f}",
            f"{median(it.p99 for it in single[name]) * 1e6:,.0f}",
        ]
        for name in systems
    ]
    titles = ["System", "Items/s", "mosaik's ratio", "One item: p50 (µs)", "p99 (µs)"]
    missing = [] if "nats" in systems else ["NATS was not measured: nats-server is not installed."]
    return "\n\n".join([table([titles, *lines], labels=1), *missing])


async def _fan_out(items: int) -> str:
    results = {count: (await _measure("mosaik", items, consumers=count))[0] for count in (1, 8)}
    lines = [
        [
            str(count),
            f"{it.cpu / items * 1e6:.2f}",
            f"{it.cpu / results[1].cpu:.2f}",
            f"{it.longest_stall * 1000:.0f}",
        ]
        for count, it in results.items()
    ]
    titles = ["Consumers", "Producer's CPU per item (µs)", "Ratio", "Its loop's longest stall (ms)"]
    return table([titles, *lines], labels=0)


async def _memory(items: int) -> str:
    lines = [["Items sent to an idle consumer", "Producer (MiB)", "Consumer (MiB)"]]
    async with _workers("mosaik", ["lossy", "idle"], items // 10) as (producer, consumer):
        for tenth in range(1, 11):
            await _results(producer)
            if tenth in (1, 5, 10):
                sizes = (f"{resident_mib(it.pid):.1f}" for it in (producer, consumer))
                lines.append([f"{items // 10 * tenth:,}", *sizes])
    return table(lines, labels=0)


async def run(items: int, runs: int) -> str:
    """Return the tables. The memory run sends ``items``, and the others a fraction of that."""
    tables = await _rivals(items // 30, runs), await _fan_out(items // 10), await _memory(items)
    return "\n\n".join(tables)
