"""Order, gaps and revocation between real processes, over TLS."""

import asyncio
import signal
import sys
from asyncio.subprocess import Process
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from mosaik import Network
from mosaik.tickets import Es256SigningKey
from tests.waiting import until

pytestmark = pytest.mark.slow


class Program:
    """A running `tests.streams.program`. It checks a consumer's output as it arrives.

    Attributes:
        next: For each producer, the number that the items and gaps so far lead up to.
        lost: For each inexact gap, the producer and that number including the gap.
    """

    def __init__(self, process: Process) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self.process, self._input, self._output = process, process.stdin, process.stdout
        self.next, self.missed = Counter[str](), Counter[str]()
        self.lost: list[tuple[str, int]] = []
        self.wrong: list[str] = []

    def tell(self, line: str) -> None:
        self._input.write(f"{line}\n".encode())

    async def ask(self, line: str) -> str:
        """Have a producer obey a line, and return its short id."""
        self.tell(line)
        return (await self._output.readline()).decode().split()[0]

    async def follow(self) -> None:
        async for line in self._output:
            kind, producer, text = line.decode().split()
            if kind == "item":
                if int(text) != self.next[producer]:
                    self.wrong.append(f"{line!r} instead of {self.next[producer]}")
                self.next[producer] = int(text) + 1
            elif kind == "gap":
                self.next[producer] += int(text)
                self.missed[producer] += int(text)
            else:  # The producer's successor counts from 0.
                self.lost.append((producer, self.next.pop(producer, 0) + int(text)))

    async def reaches(self, expected: dict[str, int]) -> None:
        await until(lambda: self.wrong or self.next == expected, within=60)
        assert self.wrong == []


class Programs:
    def __init__(self, directory: Path, address: str) -> None:
        self._directory, self._address = directory, address
        self.started: list[Program] = []
        self.followers: list[asyncio.Task[None]] = []

    async def start(self, role: str, name: str) -> Program:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "tests.streams.program", role, self._address),
            *(self._directory / name, self._directory),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            cwd=Path(__file__).parents[2],
        )
        self.started.append(program := Program(process))
        if role != "producer":
            self.followers.append(asyncio.create_task(program.follow()))
        return program


@pytest.fixture
async def programs(tmp_path: Path) -> AsyncIterator[Programs]:
    for name in ("staff", "guests"):
        Es256SigningKey.random().write_file(tmp_path / name)
    async with Network("streams") as node:
        programs = Programs(tmp_path, node.addresses[0])
        yield programs
        for each in programs.started:
            if each.process.returncode is None:
                each.process.kill()
        await asyncio.gather(*programs.followers, return_exceptions=True)
        for each in programs.started:
            await each.process.communicate(b"")


@pytest.mark.real_time
async def test_items_and_gaps_add_up_through_slow_readers_resets_kills_and_revocation(
    programs: Programs,
) -> None:
    first, second = [await programs.start("producer", name) for name in ("first", "second")]
    fast, slow, guest = [await programs.start(it, it) for it in ("fast", "slow", "guest")]
    doomed = await programs.start("fast", "doomed")

    async def both(line: str) -> list[str]:
        return list(await asyncio.gather(first.ask(line), second.ask(line)))

    one, two = await both("await 4")
    await both("send 1")
    for each in (fast, slow, guest, doomed):
        await each.reaches({one: 1, two: 1})

    # One consumer is paused, one is killed, and the connections of another are reset.
    guest.process.send_signal(signal.SIGSTOP)
    sending = asyncio.create_task(both("send 11999"))
    await until(lambda: fast.next[one] > 1000)
    doomed.process.kill()
    while not sending.done():
        fast.tell("reset")
        await asyncio.wait([sending], timeout=0.2)
    guest.process.send_signal(signal.SIGCONT)
    for each in (fast, slow, guest):
        await each.reaches({one: 12_000, two: 12_000})
    assert min(slow.missed[one], slow.missed[two], guest.missed[one]) > 0

    # A revoked consumer gets nothing more from that producer.
    await both("await 3")
    await second.ask("revoke")
    await second.ask("await 2")
    await both("send 1000")

    # A producer is killed while it sends, and restarts.
    first.tell("send 1000000")
    await until(lambda: fast.next[one] > 14_000)
    first.process.kill()
    await first.process.wait()
    first = await programs.start("producer", "first")
    await first.ask("send 2000")
    await first.ask("await 3")
    await both("close")
    await fast.reaches({one: 2000, two: 13_000})
    await slow.reaches({one: 2000, two: 13_000})
    for each in (fast, slow):
        # The gaps of the kill and of the restart are merged if the first is still unread.
        assert [producer for producer, _ in each.lost] in ([one], [one, one])
    await guest.reaches({one: 2000})
    assert (two, 12_000) in guest.lost  # It cannot know how much it was denied.
