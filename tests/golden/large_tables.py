"""A node with renamed fields, rows on disk, backfills, periodic and failed tasks, and a purge.

A stopped backfill, a kept command and a pause are each once in the snapshot, and once in the log after it.

A recorder sets up its node itself, so that no change to the harness changes a recording.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, Final, Literal

from mosaik import (
    ConsensusConfig,
    Group,
    GroupKey,
    Machine,
    Network,
    SnapshotPolicy,
    StoredAs,
    TaskRun,
    backfill,
    command,
    query,
    task,
)
from mosaik.services.purge.progress import report_purge
from tests.support.probes import replica_of

RowPlace = Literal["file", "memory"]

#: Each stage, and the function that it pauses.
_STAGES: Final = {"in the snapshot": "audit", "in the log": "order"}
#: So many books with this title exceed the memory for rows.
_BOOKS: Final = 100
_TITLE: Final = "title " * 200
_ROW_MEMORY: Final = 65536
#: The book at which a backfill stops while the library is closed.
_OBSTACLE: Final = 40


@dataclass
class Book:
    __tag__ = "Volume"
    title: Annotated[str, StoredAs("name")]
    stamps: int = 0


@task(cron="0 3 * * *", timezone="Europe/Berlin")
async def audit(run: TaskRun) -> None: ...


@task(attempts=1)
async def order(run: TaskRun, stage: str) -> Any:
    assert not await run.group.query(Library.has_opened()), "the kept command is lost"
    return Library.note(f"ordered {stage}")


class Library(Machine, name="library", tasks=[audit, order]):
    books: Annotated[dict[int, Book], StoredAs("volumes")] = {}
    notes: list[str] = []
    is_open: bool = False

    @command
    def begin(self, stage: str) -> None:
        for number in range(len(self.books), _BOOKS):
            self.books[number] = Book(_TITLE)
        self.context.start(Library.stamp(), key=stage, then=Library.note(f"stamped {stage}"))
        order.enqueue(stage)

    @backfill(over="books")
    def stamp(self, key: int, row: Book) -> None:
        assert self.is_open or key < _OBSTACLE
        row.stamps += 1

    @command
    def note(self, text: str) -> None:
        assert self.is_open
        self.notes.append(text)

    @command
    def open(self) -> None:
        self.is_open = True

    @query
    def has_opened(self) -> bool:
        return self.is_open

    @query
    def contents(self) -> tuple[list[Book], list[str]]:
        return [*self.books.values()], sorted(self.notes)


@asynccontextmanager
async def _running(data_dir: Path, rows: RowPlace) -> AsyncGenerator[Group[Any, Any, Any]]:
    config = ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0)
    async with asyncio.timeout(60), Network("golden", data_dir=data_dir) as network:
        builder = network.groups().with_key(GroupKey.from_secret(bytes(range(32))))
        builder = builder.with_consensus_config(config).with_snapshots(SnapshotPolicy(keep=1))
        builder = builder.with_row_storage(rows, memory=_ROW_MEMORY)
        async with builder.with_state_machine(Library()).with_log_storage("sqlite").join() as group:
            await group.when().online()
            yield group


async def record_large_tables(data_dir: Path) -> None:
    """Create the node's data directory."""
    async with _running(data_dir, "file") as group:
        for count, (stage, function) in enumerate(_STAGES.items(), 1):
            await group.execute(Library.begin(stage))
            while sum(bool(each.fault) for each in (await group.inspect()).sweeps) < count:
                await asyncio.sleep(0.01)
            while len(await group.tasks.list(state="failed")) < count:
                await asyncio.sleep(0.01)
            await group.tasks.pause(function)
            if stage == "in the snapshot":
                await group.purge()  # Its last step follows its snapshot.


async def check_large_tables(data_dir: Path, rows: RowPlace) -> None:
    """Assert that the node has what was recorded, and completes the work that it had begun."""
    async with _running(data_dir, rows) as group:
        report = await group.inspect()
        assert ("pages_resumed" in [each.kind for each in report.events]) == (rows == "file")
        assert not report.pending_changes
        assert [each.done for each in report.sweeps] == [_OBSTACLE] * len(_STAGES)
        (periodic,) = await group.tasks.list(function="audit")
        assert (periodic.cron, periodic.state) == ("0 3 * * * Europe/Berlin", "paused")
        purge = await report_purge(replica_of(group))
        assert purge.index
        assert not purge.outstanding

        await group.execute(Library.open())
        assert await group.tasks.resume("order")
        assert await group.tasks.retry(state="failed") == len(_STAGES)
        for stage in _STAGES:
            await group.timers.retry(stage)
        while await group.timers.list() or await group.tasks.list(function="order"):
            await asyncio.sleep(0.01)
        books, notes = await group.query(Library.contents())
        assert books == [Book(_TITLE, len(_STAGES))] * _BOOKS
        assert notes == sorted(f"{verb} {it}" for verb in ("ordered", "stamped") for it in _STAGES)
