"""A state machine in two versions, and a client that writes to it until its standard input ends.

The client prints a line for each round of commands, and exits with an error if any request fails.
"""

import asyncio
import sys

from mosaik import Client, Machine, command, query

WRITERS = 4


class Journal(Machine, name="journal"):
    numbers: list[int] = []

    @command
    def append(self, number: int) -> None:
        self.numbers.append(number)

    @query
    def count(self) -> int:
        return len(self.numbers)

    @query
    def read(self) -> list[int]:
        return self.numbers


class JournalV2(Journal, version=2):
    @query(since=2)
    def total(self) -> int:
        return sum(self.numbers)


class Damaging(Journal, version=2):
    def migrate(self, version: int) -> None:
        self.numbers = []


class Faulty(Journal):
    """Loses the effects of every command. Its own code could not make it differ."""

    def __init__(self) -> None:
        vars(self._mosaik_runner)["apply"] = id


async def write() -> None:
    async with Client.from_config("mosaik.toml") as client:
        first = acknowledged = await client.query(Journal.count())
        print(first, flush=True)
        stop = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
        try:
            while not stop.done():
                numbers = range(acknowledged, acknowledged + WRITERS)
                await asyncio.gather(*(client.execute(Journal.append(n)) for n in numbers))
                acknowledged += WRITERS
                assert await client.query(Journal.count()) == acknowledged
                print(acknowledged, flush=True)
                await asyncio.sleep(0.02)  # leaves CPU time for the nodes that start
        finally:
            stop.cancel()
        written = (await client.query(Journal.read()))[first:]
        assert sorted(written) == list(range(first, acknowledged))


def main() -> None:
    asyncio.run(write())
