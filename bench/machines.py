"""Compares a `Machine` with the same state machine written by hand, through a three-member group.

The members share one process and keep their logs in memory. That gives the state machine the largest
share of the work that it can have: nothing waits for a disk.
"""

from __future__ import annotations

import asyncio
import gc
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from pathlib import Path
from random import randrange
from statistics import median
from typing import Any, Final, NamedTuple

import msgspec

from bench.alternation import alternate
from bench.load import KEYS, VALUE
from bench.report import table
from bench.snapshot_member import record_stalls
from mosaik import (
    ConsensusConfig,
    Digest,
    Group,
    GroupKey,
    Machine,
    Network,
    command,
    query,
)
from mosaik.machines import ApplyContext, StateMachine

__all__ = ["run", "snapshot_stalls", "start_group", "take_turn"]

OUTSTANDING: Final = 256
#: The two groups take turns of this many seconds, so that both see the same background load.
_TURN: Final = 0.25
#: One command inserts this many rows, which is well within its time limit.
_FILL_ROWS: Final = 500
_NAMES: Final = [f"key-{number:012}" for number in range(KEYS)]


class Declared(Machine, name="bench"):
    """Stores values and counts the writes."""

    values: dict[str, str] = {}
    writes: int = 0

    @command
    def put(self, key: str, value: str) -> int:
        self.values[key] = value
        self.writes += 1
        return self.writes

    @command
    def remove(self, key: str) -> int:
        self.values.pop(key, None)
        return self.writes

    @query
    def get(self, key: str) -> str | None:
        return self.values.get(key)


class _Put(msgspec.Struct, frozen=True, tag=True):
    key: str
    value: str


class _Remove(msgspec.Struct, frozen=True, tag=True):
    key: str


class ByHand(StateMachine[_Put | _Remove, str, int | str | None]):
    """`Declared`, written against `StateMachine`."""

    def __init__(self) -> None:
        self.values: dict[str, str] = {}
        self.writes = 0

    @property
    def command_type(self) -> Any:
        return _Put | _Remove

    @property
    def query_type(self) -> Any:
        return str

    @property
    def result_type(self) -> Any:
        return int | str | None

    def signature(self) -> Digest:
        return Digest("bench")

    def apply(self, command: _Put | _Remove, context: ApplyContext) -> int:
        if isinstance(command, _Put):
            self.values[command.key] = command.value
            self.writes += 1
        else:
            self.values.pop(command.key, None)
        return self.writes

    def query(self, query: str) -> str | None:
        return self.values.get(query)

    def reset(self) -> None:
        self.values, self.writes = {}, 0


class _Turn(NamedTuple):
    rate: float
    cpu_microseconds: float


async def start_group(
    stack: AsyncExitStack, factory: Callable[[], Any], directory: Path | None = None
) -> Group[Any, Any, Any]:
    """Start three members, on SQLite if there is a directory, and return the leader."""
    key, config = GroupKey.generate(), ConsensusConfig(bootstrap_expect=3, bootstrap_delay=0.2)
    networks: list[Network] = []
    groups: list[Group[Any, Any, Any]] = []
    for number in range(3):
        seeds = [address for each in networks for address in each.addresses]
        data_dir = None if directory is None else directory / str(number)
        network = Network("bench", listen="127.0.0.1:0", bootstrap=seeds, data_dir=data_dir)
        networks.append(await stack.enter_async_context(network))
        builder = network.groups().with_key(key).with_consensus_config(config)
        machine: StateMachine[Any, Any, Any] = factory()
        stage = builder.with_state_machine(machine).with_snapshots(None)
        stored = stage if directory is None else stage.with_log_storage("sqlite")
        groups.append(await stack.enter_async_context(stored.join()))
    for group in groups:
        await group.when().online()
    return next(group for group in groups if group.is_leader)


async def take_turn(group: Group[Any, Any, Any], build: Callable[[str], Any]) -> _Turn:
    """Execute the commands that `build` makes from keys, for one turn."""
    count, started, cpu = 0, time.perf_counter(), time.process_time()

    async def write() -> None:
        nonlocal count
        while not count or time.perf_counter() < started + _TURN:
            count += 1
            await group.execute(build(_NAMES[count % KEYS]))

    await asyncio.gather(*(write() for _ in range(OUTSTANDING)))
    return _Turn(count / (time.perf_counter() - started), (time.process_time() - cpu) / count * 1e6)


class _Status(Enum):
    OPEN = "open"
    CLOSED = "closed"


@dataclass
class _Account:
    balance: Decimal = Decimal("0.00")
    status: _Status = _Status.OPEN
    opened: datetime = datetime(2026, 1, 1, tzinfo=UTC)
    tags: list[str] = field(default_factory=lambda: ["new"])


class _Large(Machine, name="large"):
    texts: dict[str, str] = {}
    accounts: dict[str, _Account] = {}

    @command
    def write(self, attribute: str, start: int, stop: int) -> None:
        for key in (f"key-{number:012}" for number in range(start, stop)):
            if attribute == "texts":
                self.texts[key] = key.upper()
            else:
                self.accounts.setdefault(key, _Account()).balance += 1


async def _snapshot_row(attribute: str, label: str, keys: int) -> list[str]:
    """Take snapshots of one large attribute while commands modify it, and return the medians."""
    config = ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0.05)
    seconds: list[float] = []
    longest: list[float] = []
    async with Network("bench", listen="127.0.0.1:0") as network:
        builder = network.groups().with_key(GroupKey.generate()).with_consensus_config(config)
        async with builder.with_state_machine(_Large()).join() as group:
            for start in range(0, keys, _FILL_ROWS):
                await group.execute(_Large.write(attribute, start, min(keys, start + _FILL_ROWS)))
            for _ in range(3):
                gc.collect()  # Filling the state has made a full collection due.
                stalls, started = [0.0], time.perf_counter()
                watcher = asyncio.create_task(record_stalls(stalls))
                snapshot = asyncio.ensure_future(group.snapshot())
                while not snapshot.done():
                    start = randrange(keys)
                    await group.execute(_Large.write(attribute, start, start + 1))
                await snapshot
                watcher.cancel()
                seconds.append(time.perf_counter() - started)
                longest.append(max(stalls) * 1000)
    return [label, f"{median(seconds):.1f}", f"{median(longest):.0f}", f"{max(longest):.0f}"]


async def snapshot_stalls(keys: int) -> str:
    """Return a table of how long the snapshot of a large `Machine` stalls the event loop."""
    kinds = {"texts": "strings", "accounts": "mutable dataclasses"}
    rows = [await _snapshot_row(attribute, label, keys) for attribute, label in kinds.items()]
    titles = [f"values of {keys:,} keys", "snapshot s", "longest stall ms, median", "worst of 3"]
    return table([titles, *rows], labels=1)


async def run(seconds: float) -> str:
    """Load each machine for ``seconds``, and return a table of the medians."""
    async with AsyncExitStack() as stack:
        sides: list[tuple[Group[Any, Any, Any], Callable[[str], Any]]] = [
            (await start_group(stack, ByHand), lambda key: _Put(key, VALUE)),
            (await start_group(stack, Declared), lambda key: Declared.put(key, VALUE)),
        ]
        rounds = 1 + max(1, round(seconds / _TURN))
        measured = await alternate(sides, lambda side: take_turn(*side), rounds)
    # The first turn is the warm-up.
    base, other = (_Turn(*map(median, zip(*each[1:], strict=True))) for each in measured)
    lines = [
        ["machine", "commands/s", "CPU µs per command"],
        ["`StateMachine`, by hand", f"{base.rate:,.0f}", f"{base.cpu_microseconds:.1f}"],
        ["`Machine`", f"{other.rate:,.0f}", f"{other.cpu_microseconds:.1f}"],
    ]
    return (
        f"{table(lines, labels=1)}\n\n"
        f"`Machine` reaches {other.rate / base.rate:.2f}x the throughput, and "
        f"{base.cpu_microseconds / other.cpu_microseconds:.2f}x the commands per second of CPU time."
    )
