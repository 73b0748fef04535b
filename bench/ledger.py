"""Measures what it costs to drop the oldest rows of a large `Table`, and what a row takes.

The rows are those of the guide "Keep a ledger". One member on SQLite runs in this process.
"""

import asyncio
import gc
import time
import tracemalloc
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import count, product
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory
from typing import Annotated, Any, Final, Literal, NamedTuple

from bench.report import table
from mosaik import (
    ConsensusConfig,
    Group,
    GroupKey,
    IndexOf,
    Machine,
    Network,
    Table,
    backfill,
    command,
    query,
)

__all__ = ["run"]

_DROPPED: Final = 1000
_FILL_ROWS: Final = 1000
_CUSTOMERS: Final = 1000
#: Far less than the rows take, so that the old ones are only in the file.
_ROW_MEMORY: Final = 24 << 20
#: The cheap ways are measured this often. The backfill over all rows runs once.
_REPEATS: Final = 5

_Key = tuple[datetime, int]
_Storage = Literal["memory", "file"]


def _time_of(number: int) -> datetime:
    return datetime(2027, 1, 1, tzinfo=UTC) + timedelta(milliseconds=1237 * number)


@dataclass(frozen=True)
class _Usage:
    customer: str
    units: int


class _Meter(Machine, name="meter"):
    ledger: Table[_Key, _Usage]

    @command
    def fill(self, first: int) -> None:
        random = Random(first)
        for number in range(first, first + _FILL_ROWS):
            customer = f"customer-{random.randrange(_CUSTOMERS):03}"
            self.ledger[_time_of(number), number] = _Usage(customer, random.randrange(1000))

    @command
    def delete_range(self, cutoff: datetime) -> None:
        self.ledger.delete_range(stop=(cutoff,), limit=_DROPPED)

    @command
    def visit_range(self, cutoff: datetime) -> None:
        self.context.start(_Meter.drop_if_old(cutoff), key="expire", stop=(cutoff,))

    @command
    def visit_all(self, cutoff: datetime) -> None:
        self.context.start(_Meter.drop_if_old(cutoff), key="expire")

    @backfill(over="ledger")
    def drop_if_old(self, key: _Key, row: _Usage, cutoff: datetime) -> None:
        if key[0] < cutoff:
            del self.ledger[key]

    @query
    def size(self) -> int:
        return len(self.ledger)


class _IndexedMeter(_Meter):
    by_customer: Annotated[Table[tuple[str, _Key], _Key], IndexOf("ledger", "customer")]


class _Measured(NamedTuple):
    """The CPU seconds of each way to drop rows, and the bytes per row."""

    visit_all: float
    visit_range: float
    delete_range: float
    memory: float
    page_file: float
    snapshot: float


async def _drop(group: Group[Any, Any, Any], call: Any) -> float:
    """Return the CPU seconds until a command, and any backfill that it starts, have dropped their rows."""
    before = await group.query(_Meter.size())
    gc.collect()
    started = time.process_time()
    await group.execute(call)
    while await group.timers.list():
        await asyncio.sleep(0.1)
    seconds = time.process_time() - started
    if (dropped := before - await group.query(_Meter.size())) != _DROPPED:
        raise RuntimeError(f"{dropped} rows were dropped instead of {_DROPPED}")
    return seconds


def _allocated_by_copy(machine: Any) -> int:
    """Return the bytes that the rows take in memory, without the log's tail and other caches."""
    copy, chunks = type(machine)(), [*machine.snapshot()]
    tracemalloc.start()
    try:
        copy.restore(iter(chunks))
        return tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()


def _largest_file(directory: Path) -> int:
    return max((it.stat().st_size for it in directory.rglob("*") if it.is_file()), default=0)


async def _measure(machine: _Meter, storage: _Storage, rows: int, directory: Path) -> _Measured:
    config = ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0.05, election_timeout=10)
    cutoffs = map(_time_of, count(_DROPPED, _DROPPED))
    async with Network("bench", listen="127.0.0.1:0", data_dir=directory) as network:
        builder = network.groups().with_key(GroupKey.generate()).with_consensus_config(config)
        builder = builder.with_row_storage(storage, memory=_ROW_MEMORY)
        async with builder.with_state_machine(machine).with_log_storage("sqlite").join() as group:
            await group.when().online()
            for first in range(0, rows, _FILL_ROWS):
                await group.execute(_Meter.fill(first))
            await group.snapshot()  # No other is then due while the rows are dropped.
            sizes = [
                _allocated_by_copy(machine) if storage == "memory" else 0,
                _largest_file(directory / "pages"),
                _largest_file(directory / "snapshots"),
            ]

            async def seconds_of(way: Callable[[datetime], Any], repeats: int) -> float:
                return median([await _drop(group, way(next(cutoffs))) for _ in range(repeats)])

            return _Measured(
                await seconds_of(_Meter.visit_all, 1),
                await seconds_of(_Meter.visit_range, _REPEATS),
                await seconds_of(_Meter.delete_range, _REPEATS),
                *(size / rows for size in sizes),
            )


async def run(rows: int) -> str:
    """Return a table of CPU times, and one of the bytes per row."""
    machines = {"no index": _Meter, "one index": _IndexedMeter}
    storages: tuple[_Storage, ...] = ("memory", "file")
    found: dict[tuple[str, str], _Measured] = {}
    for label, storage in product(machines, storages):
        with TemporaryDirectory() as directory:
            found[label, storage] = await _measure(
                machines[label](), storage, rows, Path(directory)
            )
    times = [
        [
            f"drop {_DROPPED:,} of {rows:,} rows, CPU ms",
            "backfill over all rows",
            "backfill over the range",
            "`delete_range`",
            "first / last",
        ]
    ]
    times += (
        [
            f"{label}, rows = {storage}",
            f"{1000 * it.visit_all:,.0f}",
            f"{1000 * it.visit_range:.0f}",
            f"{1000 * it.delete_range:.1f}",
            f"{it.visit_all / it.delete_range:.0f}",
        ]
        for (label, storage), it in found.items()
    )
    sizes = [["bytes per row", "in memory", "in the page file", "in a snapshot"]]
    for label in machines:
        held, paged = found[label, "memory"], found[label, "file"]
        sizes.append(
            [label, f"{held.memory:.0f}", f"{paged.page_file:.0f}", f"{held.snapshot:.0f}"]
        )
    return "\n\n".join([table(times, labels=1), table(sizes, labels=1)])
