"""Three member processes of one system, and the measurements that are made on them."""

import asyncio
import os
import tempfile
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from time import perf_counter
from typing import Final, NamedTuple

from bench.core.systems import System, write_shared_files
from bench.processes import cpu_seconds, resident_mib
from mosaik.testing import Process, free_ports

__all__ = ["AuditFailed", "Cost", "Load", "Trio", "audit", "running"]

_TIMEOUT: Final = 120.0


class AuditFailed(Exception):
    """A member has not applied exactly the submitted commands, in the same order as the others."""


class Load(NamedTuple):
    """Concurrent callers of a `Group` method. Each has ``batch`` commands of ``size`` bytes in flight."""

    method: str
    size: int
    callers: int
    batch: int = 1


class Cost(NamedTuple):
    """The elapsed time, and the CPU time of all three members, in seconds."""

    elapsed: float
    cpu: float


def audit(states: Sequence[Sequence[int]], count: int, size: int) -> None:
    """Check the members' checksums against ``count`` commands that have ``size`` bytes in total."""
    expected = [count, sum(range(count)) + size, states[0][2]]
    if any(list(each) != expected for each in states):
        raise AuditFailed(f"every member should have the checksums {expected}, not {states}")


class Trio:
    """Measures three running members. Each measurement ends with an `audit`."""

    def __init__(self, members: Sequence[Process], leader: Process) -> None:
        self._members, self._leader = members, leader
        self._followers = [each for each in members if each is not leader]
        self._size = 0
        self.count = 0
        """The number of commands in the log."""

    def memory_mib(self) -> float:
        """Return the resident memory of the largest member."""
        return max(resident_mib(each.pid) for each in self._members)

    async def load(self, load: Load, count: int) -> Cost:
        """Submit ``count`` commands on the leader.

        The elapsed time ends when the leader has applied them, and the CPU time when all members have.
        """
        os.sync()  # No commit should wait for what an earlier step wrote.
        first, cpu, started = self.count, _cpu(self._members), perf_counter()
        self.count += count
        self._size += count * load.size
        await self._leader.request(
            "load", timeout=_TIMEOUT, first=first, until=self.count, **load._asdict()
        )
        elapsed = perf_counter() - started
        await self._audit(self._members)
        return Cost(elapsed, _cpu(self._members) - cpu)

    async def restart_follower(self) -> Cost:
        """Kill a follower, and measure from its new start until it has replayed the whole log."""
        follower, other = self._followers
        await follower.kill()
        cpu, started = _cpu([self._leader, other]), perf_counter()
        await follower.start()
        await self._audit(self._members)
        return Cost(perf_counter() - started, _cpu(self._members) - cpu)

    async def fail_over(self) -> float:
        """Kill the leader, and return the seconds until its successor has committed a command."""
        attempts = [
            asyncio.create_task(each.request("take_over", timeout=_TIMEOUT, number=self.count))
            for each in self._followers
        ]
        started = perf_counter()
        await self._leader.kill()
        done, _ = await asyncio.wait(attempts, return_when=asyncio.FIRST_COMPLETED)
        elapsed = perf_counter() - started
        for each in attempts:
            each.cancel()
        winner = done.pop()
        winner.result()
        self.count += 1
        self._size += 8
        # The other follower answers no more requests, because it still waits to become the leader.
        await self._audit([self._followers[attempts.index(winner)]])
        return elapsed

    async def _audit(self, members: Sequence[Process]) -> None:
        states = [
            await it.request("checksums", timeout=_TIMEOUT, until=self.count) for it in members
        ]
        audit(states, self.count, self._size)


def _cpu(members: Sequence[Process]) -> float:
    return cpu_seconds(each.pid for each in members)


@asynccontextmanager
async def running(system: System) -> AsyncGenerator[Trio]:
    """Run three members in a new directory during the block, which begins once they have a leader."""
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="mosaik-bench-")))
        write_shared_files(directory)
        addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
        members: list[Process] = []
        for position in "012":
            command = [*system.command, str(directory), position, *addresses]
            member = Process(command, log=directory / f"{position}.log", inherit_settings=False)
            await member.start()
            stack.push_async_callback(member.kill)
            members.append(member)
        async with asyncio.timeout(_TIMEOUT):
            while not (
                leaders := [it for it in members if await it.request("is_leader", timeout=_TIMEOUT)]
            ):
                await asyncio.sleep(0.05)
        yield Trio(members, leaders[0])
