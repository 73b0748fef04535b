"""Twelve restarts: each node by SIGTERM and by SIGKILL, at its old address and at a new one."""

import asyncio
import json
import random
import signal
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import Iterator
from itertools import count, product
from pathlib import Path
from typing import Any, Final

from mosaik.testing import free_ports
from tests.processes.restarts import member

#: Seconds from when a node is online until the next one is stopped.
PAUSE: Final = 8.0
#: Seconds after which a node hangs. It is less than ``dead_voter_timeout``.
_TIMEOUT: Final = 45.0
_WRITE_INTERVAL: Final = 0.1


class _Node:
    def __init__(self, directory: Path, join: str, port: int) -> None:
        self._directory = directory
        self._join = join
        self.address = f"127.0.0.1:{port}"
        self._process: Process | None = None

    async def start(self, nodes: list["_Node"]) -> None:
        """Start the process, and wait until it is online."""
        command = [sys.executable, "-m", member.__name__, self._join, str(self._directory)]
        command += [each.address for each in (self, *nodes)]
        with self._directory.with_suffix(".log").open("a") as log:
            self._process = await asyncio.create_subprocess_exec(
                *command, stdin=PIPE, stdout=PIPE, stderr=log
            )
        await self._read()

    async def stop(self, how: signal.Signals) -> None:
        if self._process is not None and self._process.returncode is None:
            self._process.send_signal(how)
            await self._process.wait()

    async def ask(self, request: object) -> Any:
        assert self._process is not None
        assert self._process.stdin is not None
        self._process.stdin.write(f"{request}\n".encode())
        return await self._read()

    async def _read(self) -> Any:
        assert self._process is not None
        assert self._process.stdout is not None
        line = await asyncio.wait_for(self._process.stdout.readline(), _TIMEOUT)
        assert line, f"{self._directory.name} has exited"
        return json.loads(line)


async def _restart(node: _Node, nodes: list[_Node], how: signal.Signals, *, moves: bool) -> None:
    await node.stop(how)
    if moves:
        node.address = f"127.0.0.1:{free_ports(1)[0]}"
    await node.start(nodes)
    await asyncio.sleep(PAUSE)


async def _write_during(task: asyncio.Task[None], node: _Node, numbers: Iterator[int]) -> set[int]:
    """Write until the task is done, and return the acknowledged numbers."""
    acknowledged: set[int] = set()
    while not task.done():
        if await node.ask(number := next(numbers)):
            acknowledged.add(number)
        await asyncio.sleep(_WRITE_INTERVAL)
    assert acknowledged, "no write succeeded"
    return acknowledged


async def _cluster_with_leader(nodes: list[_Node]) -> str:
    """Require that all nodes follow one leader, and return their cluster id."""
    answers = {await node.ask("leader") for node in nodes}
    assert len(answers) == 1, f"the nodes disagree: {answers}"
    assert None not in answers, "there is no leader"
    return str(answers.pop()).split()[0]


async def run(directory: Path, join: str, seed: int) -> dict[str, int]:
    """Require the same cluster, a leader and every acknowledged write after each restart."""
    nodes = [_Node(directory / f"n{at}", join, port) for at, port in enumerate(free_ports(3))]
    rounds = list(product((signal.SIGTERM, signal.SIGKILL), (False, True)))
    random.Random(seed).shuffle(rounds)
    numbers, acknowledged = count(), set[int]()
    try:
        await asyncio.gather(*(node.start(nodes) for node in nodes))
        await asyncio.sleep(PAUSE)
        cluster = await _cluster_with_leader(nodes)
        for (how, moves), at in product(rounds, range(len(nodes))):
            async with asyncio.TaskGroup() as tasks:
                restart = tasks.create_task(_restart(nodes[at], nodes, how, moves=moves))
                if join != "minimal":
                    acknowledged |= await _write_during(restart, nodes[at - 1], numbers)
            assert await _cluster_with_leader(nodes) == cluster, "the group has started over"
            for node in nodes if acknowledged else ():
                lost = acknowledged.difference(await node.ask("read"))
                assert not lost, f"{node.address} has lost {sorted(lost)}"
    finally:
        for node in nodes:
            await node.stop(signal.SIGKILL)
    return {"restarts": len(rounds) * len(nodes), "acknowledged": len(acknowledged)}
