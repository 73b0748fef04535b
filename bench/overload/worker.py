"""One process of a row: a member, or the clients. It serves the requests of a `Process`, several at once.

``python -m bench.overload.worker MACHINE NUMBER`` uses only the public API, so it also runs on older commits.
"""

import asyncio
import json
import os
import sys
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from itertools import count
from time import monotonic
from typing import Any, Final

from bench.overload.machines import TIMER_SECONDS, Shop, subject_of
from bench.overload.producers import Flood, Source
from mosaik import Client, ConsensusConfig, Consistency, Group, GroupKey, Network
from mosaik.coordination import Lock
from mosaik.errors import MosaikError

__all__ = ["PATIENCE", "Sample"]

#: The seconds after which a bystander gives up. A query has its own, shorter timeout.
PATIENCE: Final = 5.0
_NETWORK: Final = "overload"
_KEY: Final = GroupKey.from_secret("the group that the benchmark floods")
_LOCK_TTL: Final = 4.0

#: The seconds that a bystander's call took, and whether it has succeeded.
type Sample = tuple[float, bool]


class _Worker:
    """The first source is that of the bystander. In a member, it is also the one that floods."""

    _group: Group[Any, Any, Any]

    def __init__(self, kind: str, number: int) -> None:
        self._subject, self._number = subject_of(kind), number
        self._stack = AsyncExitStack()  # It is never closed, because the process is killed.
        self._sources: list[Source] = []
        self._floods: list[Flood] = []
        self._reminders = count(1)

    def _add_source(self, handle: object) -> None:
        number = 100 * self._number + len(self._sources)
        self._sources.append(Source(handle, self._subject.command, number))

    async def join(self, directory: str, storage: str, addresses: list[str]) -> None:
        listen = addresses[self._number]
        network = Network(_NETWORK, data_dir=directory, listen=listen, bootstrap=addresses)
        await self._stack.enter_async_context(network)
        builder = network.groups().with_key(_KEY).with_state_machine(self._subject.machine)
        builder = builder.with_consensus_config(ConsensusConfig(bootstrap_expect=3))
        self._group = await self._stack.enter_async_context(
            builder.with_log_storage(storage).join()
        )
        await self._group.when().voter()
        await self._group.when().online()
        self._add_source(self._group)

    async def is_leader(self) -> bool:
        return self._group.is_leader

    async def connect(self, address: str, clients: int) -> None:
        for _ in range(clients):
            client = Client[Any, Any, Any](
                _NETWORK, bootstrap=[address], key=_KEY, machine=self._subject.machine
            )
            self._add_source(await self._stack.enter_async_context(client))
            await self._sources[-1].execute()

    async def flood(self, name: str, seconds: float, capacity: float = 0.0) -> float:
        """Return the commands acknowledged per second. A measurement of the capacity leaves no backlog."""
        self._floods.append(flood := Flood(seconds, min(1.0, seconds / 4)))
        rate = await flood.run(name, self._sources[1:] or self._sources, capacity)
        if name.endswith("capacity"):
            await asyncio.gather(*flood.tasks)
        return rate

    async def probe(self, name: str) -> Sample:
        """Make one call as a bystander. The seconds of a timer are those by which it fires late."""
        began = monotonic()
        try:
            async with asyncio.timeout(PATIENCE):
                if name == "write":
                    await self._sources[0].execute(timeout=PATIENCE)
                elif name == "query":
                    await self._group.query(self._subject.query)
                else:
                    await self._group.execute(Shop.remind(number := next(self._reminders)))
                    began = monotonic() + TIMER_SECONDS
                    while await self._group.query(Shop.last_rung(), Consistency.WEAK) < number:
                        await asyncio.sleep(0.02)
        except MosaikError, TimeoutError:
            return monotonic() - began, False
        return max(monotonic() - began, 0.0), True

    async def lock(self) -> None:
        self._lease = await Lock(self._group, str(self._number), ttl=_LOCK_TTL).acquire()

    async def renewals(self, seconds: float) -> list[Sample]:
        """Watch the lock. A renewal leaves nine tenths of the TTL, less its own duration."""
        lease, end, samples = self._lease, monotonic() + seconds, list[Sample]()
        before = lease.remaining
        while monotonic() < end and lease.is_held:
            await asyncio.sleep(0.01)
            if (remaining := lease.remaining) > before:
                samples.append((0.9 * _LOCK_TTL - remaining, True))
            before = remaining
        return samples if lease.is_held else [*samples, (_LOCK_TTL, False)]

    async def acknowledged(self) -> tuple[list[int], int]:
        """Return the numbers of the acknowledged commands, and the highest index that a feed got."""
        numbers = [number for each in self._sources for number in each.acknowledged]
        return numbers, max(each.last_fed for each in self._sources)

    async def journal(self, index: int) -> list[int]:
        """Return the numbers that were applied, once those include all that is committed, and ``index``."""
        await self._group.when().committed().reaches(index)
        while not (await self.probe("query"))[1]:
            await asyncio.sleep(0.1)
        if not isinstance(self._subject.machine, Shop):
            return list(self._subject.machine.journal)
        numbers: list[int] = []
        while page := await self._group.query(Shop.journal_from(len(numbers)), Consistency.WEAK):
            numbers += page
        return numbers


async def _serve(worker: _Worker) -> None:
    async def answer(id: int, op: str, **fields: object) -> None:
        operation: Callable[..., Awaitable[object]] = getattr(worker, op)
        try:
            reply = {"result": await operation(**fields)}
        except Exception as error:  # noqa: BLE001 - the row fails with it
            reply = {"error": f"{type(error).__name__}: {error}"}
        print(json.dumps({"event": "response", "id": id, **reply}), flush=True)

    lines, answers = asyncio.StreamReader(), list[asyncio.Task[None]]()
    protocol = asyncio.StreamReaderProtocol(lines)
    await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, sys.stdin)
    while line := await lines.readline():
        answers.append(asyncio.create_task(answer(**json.loads(line))))
    os._exit(0)  # The benchmark has died. A graceful stop would wait for the backlog.


if __name__ == "__main__":
    asyncio.run(_serve(_Worker(sys.argv[1], int(sys.argv[2]))))
