"""A node with tasks, an index, failed timers, read leases and times with a zone.

Each is once in the snapshot, and once in the log after it.

A recorder sets up its node itself, so that no change to the harness changes a recording.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Annotated, Any, Final
from zoneinfo import ZoneInfo

from mosaik import (
    ConsensusConfig,
    Group,
    GroupKey,
    IndexOf,
    Machine,
    Network,
    SnapshotPolicy,
    Table,
    TaskRun,
    command,
    query,
    task,
)

_CENTURY: Final = 100 * 365 * 86400
_STAGES: Final = ("in the snapshot", "in the log")
_ZONE: Final = "Europe/Berlin"


@dataclass
class Visit:
    guest: str
    start: datetime


@task
async def remind(run: TaskRun, visit: Visit) -> None: ...


class Diary(Machine, name="diary", tasks=[remind]):
    visits: dict[int, Visit] = {}
    by_guest: Annotated[Table[str, int], IndexOf("visits", "guest", unique=True)]

    @command
    def book(self, visit: Visit) -> None:
        self.visits[len(self.visits)] = visit
        remind.using(after=_CENTURY, key=visit.guest).enqueue(visit)
        self.schedule(Diary.fail(), after=0, key=visit.guest)

    @command
    def fail(self) -> None:
        raise ZeroDivisionError

    @query
    def find(self, guest: str) -> Visit:
        return self.visits[self.by_guest[guest]]


@asynccontextmanager
async def _running(data_dir: Path, *, safe_mode: bool) -> AsyncGenerator[Group[Any, Any, Any]]:
    config = ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0, safe_mode=safe_mode)
    async with Network("golden", data_dir=data_dir) as network:
        builder = network.groups().with_key(GroupKey.from_secret(bytes(range(32))))
        builder = builder.with_consensus_config(config).with_snapshots(SnapshotPolicy(keep=1))
        async with builder.with_state_machine(Diary()).with_log_storage("sqlite").join() as group:
            await group.when().online()
            yield group


async def record_background(data_dir: Path) -> None:
    """Create the node's data directory."""
    start = datetime(2026, 1, 2, tzinfo=ZoneInfo(_ZONE))
    async with asyncio.timeout(60), _running(data_dir, safe_mode=False) as group:
        for stage in _STAGES:
            await group.reconfigure(read_lease=0.01 if stage == "in the snapshot" else 0.02)
            await group.execute(Diary.book(Visit(stage, start)))
            while not all(timer.failures for timer in await group.timers.list()):
                await asyncio.sleep(0.01)
            if stage == "in the snapshot":
                await group.snapshot()


async def check_background(data_dir: Path) -> None:
    """Assert that the node has what was recorded. In safe mode, no timer can fail anew."""
    async with _running(data_dir, safe_mode=True) as group:
        assert group.settings.read_lease == 0.02
        assert {each.key for each in await group.tasks.list()} == set(_STAGES)
        assert {each.key for each in await group.timers.list() if each.failures} == set(_STAGES)
        for stage in _STAGES:
            visit = await group.query(Diary.find(stage))
            assert (visit.guest, str(visit.start.tzinfo)) == (stage, _ZONE)
