"""One mosaik member with a plain `StateMachine`. ``member.go`` is the same program on hashicorp/raft.

``python -m bench.core.member STORAGE DIRECTORY POSITION ADDRESS...`` answers requests on its standard
input. A command is its own number in 8 bytes, followed by random bytes from the file ``filler``.
"""

import asyncio
import json
import sys
from collections.abc import Awaitable, Callable
from itertools import islice
from pathlib import Path
from typing import Final

import uvloop

from mosaik import ConsensusConfig, Digest, Group, GroupKey, Network
from mosaik.machines import ApplyContext, StateMachine

_POLL_INTERVAL: Final = 0.005
_TIMEOUT: Final = 60.0


class Checksums(StateMachine[bytes, None, int]):
    """Keeps just enough of its commands to show that none was lost, repeated or reordered."""

    command_type = bytes
    query_type = type(None)
    result_type = int

    def __init__(self) -> None:
        self.reset()

    def signature(self) -> Digest:
        return Digest("bench.Checksums.1")

    def reset(self) -> None:
        self.count = self.total = self.order = 0

    def apply(self, command: bytes, context: ApplyContext) -> int:
        number = int.from_bytes(command[:8])
        self.count += 1
        self.total += number + len(command)
        self.order = (self.order * 31 + number) & 0xFFFFFF
        return number

    def query(self, query: None) -> int:
        return self.count


class _Member:
    def __init__(self, group: Group[bytes, None, int], machine: Checksums, filler: Path) -> None:
        self._group, self._machine, self._filler = group, machine, filler

    async def is_leader(self) -> bool:
        return self._group.is_leader

    async def checksums(self, until: int) -> list[int]:
        """Wait until this member has applied ``until`` commands, and return its machine's state."""
        while self._machine.count < until:
            await asyncio.sleep(_POLL_INTERVAL)
        return [self._machine.count, self._machine.total, self._machine.order]

    async def take_over(self, number: int) -> None:
        """Wait until this member is the leader, and then commit a command of 8 bytes."""
        await self._group.when().is_leader()
        await self._group.execute(number.to_bytes(8), timeout=_TIMEOUT)

    async def load(
        self, first: int, until: int, method: str, size: int, callers: int, batch: int
    ) -> None:
        """Submit the commands from ``first`` to before ``until``, and wait until they are applied."""
        group, numbers, filler = self._group, iter(range(first, until)), self._filler.read_bytes()

        def command(number: int) -> bytes:
            start = number * size % (len(filler) - size)
            return number.to_bytes(8) + filler[start : start + size - 8]

        async def execute() -> None:
            for number in numbers:
                assert (await group.execute(command(number), timeout=_TIMEOUT)).result == number

        async def execute_many() -> None:
            while own := [*islice(numbers, batch)]:
                applied = await group.execute_many([*map(command, own)], timeout=_TIMEOUT)
                assert applied.results == own

        async def feed() -> None:
            while calls := [group.feed(command(each)) for each in islice(numbers, batch)]:
                for call in calls:
                    await call

        caller = {"execute": execute, "execute_many": execute_many, "feed": feed}[method]
        await asyncio.gather(*(caller() for _ in range(callers)))
        await self.checksums(until)  # `feed` returns before its command is applied.


async def _serve(storage: str, directory: Path, position: int, addresses: list[str]) -> None:
    key, machine = GroupKey.from_file(directory / "group.key"), Checksums()
    listen, config = addresses.pop(position), ConsensusConfig(bootstrap_expect=3)
    data_dir = directory / str(position)
    async with Network("core", data_dir=data_dir, listen=listen, bootstrap=addresses) as network:
        builder = network.groups().with_key(key).with_consensus_config(config)
        async with builder.with_state_machine(machine).with_log_storage(storage).join() as group:
            await group.when().online()
            await group.when().voter()
            member = _Member(group, machine, directory / "filler")
            while line := await asyncio.to_thread(sys.stdin.readline):
                request = json.loads(line)
                number = request.pop("id")
                operation: Callable[..., Awaitable[object]] = getattr(member, request.pop("op"))
                result = await operation(**request)
                print(json.dumps({"event": "response", "id": number, "result": result}), flush=True)


if __name__ == "__main__":
    uvloop.run(_serve(sys.argv[1], Path(sys.argv[2]), int(sys.argv[3]), sys.argv[4:]))
