"""Replace all rows of a ledger ten times, and fail if the member's memory or disk grows.

``python -m tests.campaigns.workloads.endurance.turnover --rows file`` takes about a minute.
The ledger has an index by customer
and a unique one by a random id. Old entries expire by `Table.delete_range` and by a backfill in turn, and a
query reads each entry once.
"""

import argparse
import asyncio
import gc
import os
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Annotated, Any, Final, Literal, NamedTuple

from mosaik import (
    ConsensusConfig,
    Group,
    GroupKey,
    IndexOf,
    Machine,
    Network,
    SnapshotPolicy,
    Table,
    backfill,
    command,
    query,
)
from tests.campaigns.workloads.endurance.usage import measure

_TURNOVERS: Final = 10
#: The entries that one command adds, and that one step of expiry drops.
_BATCH: Final = 50
_STEP: Final = 1000
#: The highest reading of the last three turnovers may be this many times that of the first half.
_TOLERANCE: Final = 1.1


@dataclass(frozen=True)
class Entry:
    id: str
    customer: str
    cents: int


class Ledger(Machine, name="turnover"):
    entries: Table[tuple[int, int], Entry]
    by_id: Annotated[Table[str, tuple[int, int]], IndexOf("entries", "id", unique=True)]
    by_customer: Annotated[
        Table[tuple[str, tuple[int, int]], tuple[int, int]], IndexOf("entries", "customer")
    ]

    @command
    def add(self, batch: int, entries: list[Entry]) -> None:
        for number, entry in enumerate(entries):
            self.entries[batch, number] = entry

    @command
    def expire(self, cutoff: int) -> None:
        self.entries.delete_range(stop=(cutoff,), limit=_STEP)

    @command
    def start_expiry(self, cutoff: int) -> None:
        self.context.start(Ledger.drop(), key="expire", stop=(cutoff,))

    @backfill(over="entries")
    def drop(self, key: tuple[int, int], row: Entry) -> None:
        del self.entries[key]

    @query
    def total(self, batch: int) -> int:
        return sum(entry.cents for _, entry in self.entries.range(prefix=(batch,)))

    @query
    def sizes(self) -> set[int]:
        return {len(self.entries), len(self.by_id), len(self.by_customer)}


class Reading(NamedTuple):
    """The most that a member took during one turnover. Memory, disk and page file are in MiB."""

    memory: float
    objects: float
    disk: float
    page_file: float


def _read(directory: Path) -> Reading:
    gc.collect()
    usage = measure(os.getpid(), directory)
    pages = sum(each.stat().st_size for each in directory.glob("pages/*/*/pages"))
    return Reading(usage.memory, sys.getallocatedblocks(), usage.disk, pages / 2**20)


async def _add_step(group: Group[Any, Any, Any], step: int) -> int:
    """Add and read the entries of one step, and return the number of the next batch."""
    random, batches = Random(step), range(step * _STEP // _BATCH, (step + 1) * _STEP // _BATCH)
    for batch in batches:
        entries = [
            Entry(random.randbytes(8).hex(), f"customer-{random.randrange(200)}", 1)
            for _ in range(_BATCH)
        ]
        await group.execute(Ledger.add(batch, entries))
        assert await group.query(Ledger.total(batch)) == _BATCH
    return batches.stop


async def _turn_over(group: Group[Any, Any, Any], directory: Path, size: int) -> list[Reading]:
    steps, readings = size // _STEP, list[Reading]()
    for step in range(steps):
        await _add_step(group, step)
    print(f"{'turnover':>10}{'CPU s':>10}", *(f"{name:>9}" for name in Reading._fields))
    for turnover in range(1, _TURNOVERS + 1):
        started, during = time.process_time(), list[Reading]()
        for step in range(turnover * steps, (turnover + 1) * steps):
            cutoff = await _add_step(group, step) - size // _BATCH
            await group.execute((Ledger.expire if step % 4 else Ledger.start_expiry)(cutoff))
            while await group.timers.list():
                await asyncio.sleep(0.02)
            assert await group.query(Ledger.sizes()) == {size}
            if step % 4 == 0 or not during:
                during.append(_read(directory))
        readings.append(Reading(*map(max, zip(*during, strict=True))))
        seconds = time.process_time() - started
        print(
            f"{turnover:>10}{seconds:>10.1f}", *(f"{it:>9.1f}" for it in readings[-1]), flush=True
        )
    return readings


async def _run(directory: Path, rows: Literal["memory", "file"], size: int) -> list[Reading]:
    config = ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0.05, election_timeout=10)
    async with Network("turnover", listen="127.0.0.1:0", data_dir=directory) as network:
        builder = network.groups().with_key(GroupKey.generate()).with_consensus_config(config)
        # With the defaults, all rows would fit into memory, and the log would fill up for most of the run.
        builder = builder.with_row_storage(rows, memory=500 * size)
        builder = builder.with_snapshots(SnapshotPolicy(size=1 << 20))
        async with builder.with_state_machine(Ledger()).with_log_storage("sqlite").join() as group:
            await group.when().online()
            return await _turn_over(group, directory, size)


def main() -> int:
    """Print the readings of each turnover. Return 1 if any has grown."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", choices=["memory", "file"], default="memory")
    parser.add_argument("--size", type=int, default=20_000, help="the entries that are kept")
    options = parser.parse_args()
    with TemporaryDirectory() as directory:
        readings = asyncio.run(_run(Path(directory), options.rows, options.size))
    grown = [
        name
        for name, values in zip(Reading._fields, zip(*readings, strict=True), strict=True)
        if max(values[-3:]) > _TOLERANCE * max(values[: _TURNOVERS // 2])
    ]
    print(f"grown: {', '.join(grown)}" if grown else "flat")
    return int(bool(grown))


if __name__ == "__main__":
    sys.exit(main())
