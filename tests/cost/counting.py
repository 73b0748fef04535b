"""Count the Python calls that an operation takes on three members with SQLite.

    python -m tests.cost.counting            # the calls of each operation, as JSON
    python -m tests.cost.counting write      # those of one operation, by function

A client's operation has one client on each member's host, as under ``mosaik node -- COMMAND``.
The members share one event loop and have no threads. Every clock is virtual, and a message and a commit
each take a fixed time. So the counts depend on the code alone. They include only mosaik's functions, and no
comprehensions, which Python inlines from 3.12 on. Resuming a generator or a coroutine counts as a call.

This changes the clocks for good, and caches are part of the result, so it needs a process of its own.
"""

import asyncio
import gc
import json
import os
import random
import selectors
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any, Final, Self

import pytest
from pydantic import BaseModel

import mosaik
from mosaik import Client, ConsensusConfig, Group, GroupKey, Machine, Network, command, query
from mosaik._system import clocks
from mosaik._util.gil import LockSharer
from mosaik.config import Config
from mosaik.primitives.ids import PeerId
from mosaik.primitives.peer import SecretKey
from mosaik.storage.writer import Item, Job, Worker, WriteRequest
from mosaik.transport.memory import MemoryHub, MemoryLink

_MESSAGE_SECONDS: Final = 0.00011
_COMMIT_SECONDS: Final = 0.00037
#: The operations of each caller, before and during the count.
_WARM_UP: Final = 10
_COUNTED: Final = 40
_PACKAGE: Final = f"{Path(mosaik.__file__).parent}{os.sep}"
_INLINED: Final = ("<listcomp>", "<dictcomp>", "<setcomp>")


class Customer(BaseModel):
    name: str
    visits: int = 0


class Bank(Machine, name="bank"):
    funds: dict[int, int] = {}
    customers: dict[int, Customer] = {}

    @command
    def open(self, accounts: int) -> None:
        for account in range(accounts):
            self.funds[account] = 1000
            self.customers[account] = Customer(name=f"customer {account}")

    @command
    def transfer(self, source: int, target: int) -> bool:
        is_covered = self.funds[source] > 0
        if is_covered:
            self.funds[source] -= 1
            self.funds[target] += 1
        return is_covered

    @command
    def visit(self, account: int) -> None:
        self.customers[account].visits += 1

    @query
    def balance(self, account: int) -> int:
        return self.funds[account]


Member = Group[Any, Any, Any]
Caller = Member | Client[Any, Any, Any]
Operation = Callable[[Caller, int], Awaitable[object]]

OPERATIONS: Final[dict[str, Operation]] = {
    "write": lambda group, account: group.execute(Bank.transfer(account, account + 1)),
    "strong read": lambda group, account: group.query(Bank.balance(account)),
    "record update": lambda group, account: group.execute(Bank.visit(account)),
}


class _HostFiles:
    """`WitnessFiles` in memory, so that the counts are the same on every system. It is its only file."""

    _content = b""

    def publish(self, name: str, content: bytes) -> Callable[[], None]:
        self._content = content
        return partial(setattr, self, "_content", b"")

    def open(self, name: str) -> Self:
        return self

    def read(self) -> bytes:
        return self._content

    def is_locked(self) -> bool:
        return bool(self._content)


class _Clock(selectors.SelectSelector):
    """A selector that advances the time instead of waiting."""

    now = 1000.0

    def select(self, timeout: float | None = None) -> list[Any]:
        assert timeout is not None, "nothing is left to run"
        self.now += timeout + 1e-6
        return []


def _make_deterministic() -> asyncio.AbstractEventLoop:
    """Replace the clocks, the threads and the sources of randomness, and return the event loop."""
    patch = pytest.MonkeyPatch()
    clock = _Clock()
    loop = asyncio.SelectorEventLoop(clock)
    entropy = random.Random(0)
    seed = random.Random.seed
    receive = MemoryLink.frame_received

    def run_in_executor(_: object, function: Callable[..., object], *arguments: object) -> object:
        async def run() -> object:
            return function(*arguments)

        return loop.create_task(run())

    def work(worker: Worker) -> None:
        item = worker.queue.get_nowait()
        if isinstance(item, Job):
            worker.work(item)
        elif isinstance(item, WriteRequest):
            worker.commit([item])

    def submit(worker: Worker, item: Item) -> None:
        worker.queue.put(item)
        loop.call_later(_COMMIT_SECONDS, work, worker)

    def receive_later(link: MemoryLink, frame: bytes) -> None:
        clock.now += 1e-6  # Timers that are due together would run in any order.
        loop.call_later(_MESSAGE_SECONDS, receive, link, frame)

    def seed_repeatably(generator: random.Random, value: Any = None) -> None:
        seed(generator, entropy.random() if value is None else value)

    def skip(*_: object) -> None:
        pass

    for name in ("monotonic", "perf_counter", "thread_time"):
        patch.setattr(time, name, lambda: clock.now)
    patch.setattr(clocks, "lease_time", time.monotonic)
    patch.setattr(time, "time", lambda: 1.7e9 + clock.now)
    patch.setattr(time, "time_ns", lambda: int(time.time() * 1e9))
    patch.setattr(os, "urandom", entropy.randbytes)
    patch.setattr(random, "_urandom", entropy.randbytes)
    patch.setattr(random.Random, "seed", seed_repeatably)
    patch.setattr(loop, "run_in_executor", run_in_executor)
    patch.setattr(Worker, "start", skip)
    patch.setattr(Worker, "submit", submit)
    patch.setattr(LockSharer, "_set_timer", skip)
    patch.setattr(MemoryLink, "frame_received", receive_later)
    random.seed(0)
    gc.disable()
    return loop


async def _start(stack: AsyncExitStack, folder: Path) -> tuple[list[Member], list[Caller]]:
    """Return three members, the leader first, and a client for each that is connected to the leader."""
    hub = MemoryHub()
    key = GroupKey.generate()
    members: list[Member] = []
    hosts: dict[PeerId, tuple[Network, _HostFiles]] = {}
    for name in "abc":
        network = Network(
            "bank",
            data_dir=folder / name,
            identity=SecretKey.from_bytes(os.urandom(32)),
            transport=hub.bind,
            bootstrap=list(hub.listening),
            config=Config(),
        )
        network._witness_files = files = _HostFiles()
        await stack.enter_async_context(network)
        hosts[network.peer] = network, files
        builder = network.groups().with_key(key).with_state_machine(Bank())
        builder = builder.with_consensus_config(ConsensusConfig(bootstrap_expect=3))
        members.append(await stack.enter_async_context(builder.with_log_storage("sqlite").join()))
    for member in members:
        await member.when().online()
    await members[0].execute(Bank.open(len(members) * _COUNTED + 1))
    await asyncio.sleep(5)  # The leader records the protocol version.
    members.sort(key=lambda member: not member.is_leader)
    assert members[0].leader is not None
    leader = hosts[members[0].leader][0].addresses
    clients: list[Caller] = []
    for _, files in hosts.values():
        client = Client("bank", bootstrap=leader, key=key, machine=Bank(), transport=hub.bind)
        client._witness_files = files
        clients.append(await stack.enter_async_context(client))
    return members, clients


async def _run(callers: Sequence[Caller], operation: Operation, times: int) -> None:
    """Run the callers side by side. They pause at random, or they would fall into step."""

    async def call(number: int) -> None:
        pauses = random.Random(number)
        for account in range(number * times, (number + 1) * times):
            await operation(callers[number], account)
            await asyncio.sleep(pauses.uniform(0, _COMMIT_SECONDS))

    await asyncio.gather(*map(call, range(len(callers))))


async def _count(callers: Sequence[Caller], operation: Operation) -> dict[str, float]:
    calls: Counter[tuple[str, str]] = Counter()

    def on_call(frame: FrameType, *_: object) -> None:
        calls[frame.f_code.co_filename, frame.f_code.co_qualname] += 1

    await _run(callers, operation, _WARM_UP)
    await asyncio.sleep(0.1)  # What the end of the warm-up has caused is not counted.
    sys.settrace(on_call)
    await _run(callers, operation, _COUNTED)
    sys.settrace(None)
    return {
        f"{file.removeprefix(_PACKAGE)} {name}": count / (len(callers) * _COUNTED)
        for (file, name), count in calls.items()
        if file.startswith(_PACKAGE) and not name.endswith(_INLINED)
    }


async def _count_all() -> dict[str, dict[str, float]]:
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        members, clients = await _start(stack, folder)
        counts = {name: await _count(members, each) for name, each in OPERATIONS.items()}
        # One caller on a follower, which shares its rounds with nobody.
        counts["lone write"] = await _count(members[-1:], OPERATIONS["write"])
        for name in ("write", "strong read"):
            counts[f"client's {name}"] = await _count(clients, OPERATIONS[name])
        return counts


def main() -> None:
    counts = _make_deterministic().run_until_complete(_count_all())
    for operation in sys.argv[1:]:
        for function, calls in sorted(counts[operation].items()):
            print(f"{calls:7.2f} {function}")
    print(json.dumps({name: round(sum(each.values()), 2) for name, each in counts.items()}))


if __name__ == "__main__":
    main()
