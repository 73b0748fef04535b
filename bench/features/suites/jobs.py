"""A queue's jobs, each with an enum, times, a payload and a list of attempts."""

import enum
import os
import zlib
from collections import Counter
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import islice
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

import msgspec
import pydantic

from bench.features.catalogue import POSTGRES_VARIABLE
from bench.features.member import one_member
from bench.features.programs import counting_backend
from bench.features.row import Row, Rows, require
from bench.features.twins import Twin, Twins
from bench.postgres import temporary_database
from mosaik import Table, command, query

_START: Final = datetime(2026, 1, 1, tzinfo=UTC)
_BATCH: Final = 500
_SCHEMA: Final = """
    CREATE TABLE jobs (
        id bigint PRIMARY KEY, queue text, state text, priority int, payload jsonb,
        created timestamptz, finished timestamptz, attempts jsonb
    );
    SET max_parallel_workers_per_gather = 0  -- Only this backend's CPU time is counted.
"""


class State(enum.Enum):
    WAITING = "waiting"
    RUNNING = "running"
    DONE = "done"


@dataclass
class Attempt:
    worker: str
    at: datetime


@dataclass
class Job:
    queue: str
    state: State
    priority: int
    payload: dict[str, Any]
    created: datetime
    finished: datetime | None
    attempts: list[Attempt]


class AttemptModel(pydantic.BaseModel):
    worker: str
    at: datetime


class JobModel(pydantic.BaseModel):
    queue: str
    state: State
    priority: int
    payload: dict[str, Any]
    created: datetime
    finished: datetime | None
    attempts: list[AttemptModel]


#: Type checkers see every kind as this one.
Record = Job
_KINDS: Final[dict[str, tuple[Any, Any]]] = {
    "dataclass": (Job, Attempt),
    "pydantic": (JobModel, AttemptModel),
}


def _new(kind: str, number: int) -> Any:
    """Return a job with a payload of 2 to 20 keys, and up to two attempts."""
    job, attempt = _KINDS[kind]
    mixed = zlib.crc32(b"%d" % number)
    created = _START + timedelta(seconds=number, microseconds=mixed % 999_983)
    state = [*State][mixed % 3]
    return job(
        queue=f"q{mixed % 8}",
        state=state,
        priority=0,
        payload={
            f"VAR_{it}": f"{mixed:040x}" if it % 4 else number for it in range(2 + mixed % 19)
        },
        created=created,
        finished=created + timedelta(seconds=5) if state is State.DONE else None,
        attempts=[attempt(worker=f"w{it}", at=created) for it in range((mixed >> 16) % 3)],
    )


def _columns(number: int) -> tuple[object, ...]:
    job: Job = _new("dataclass", number)
    payload, attempts = (msgspec.json.encode(it).decode() for it in (job.payload, job.attempts))
    labels = job.queue, job.state.value, job.priority
    return number, *labels, payload, job.created, job.finished, attempts


async def rows(kind: str, size: int) -> Rows:
    if not TYPE_CHECKING:
        Record = _KINDS[kind][0]  # noqa: F841 - the annotations below use it

    class Queue(Twin, name="queue"):
        jobs: Table[int, Record]

        @command
        def put(self, start: int) -> None:
            for number in range(start, start + _BATCH):
                self.jobs[number] = _new(kind, number)

        @command
        def raise_priorities(self) -> None:
            for number in range(_BATCH):
                self.jobs[number].priority += 1

        @query
        def digest(self) -> list[str]:
            return [repr(self.jobs[number]) for number in range(_BATCH)]

        @query
        def count_by_queue(self) -> dict[str, int]:
            return dict(Counter(job.queue for job in self.jobs.values()))

        @query
        def count_attempts(self) -> int:
            return sum(len(self.jobs[7919 * it % size].attempts) for it in range(_BATCH))

        @query
        def page(self) -> list[Record]:
            return list(islice(self.jobs.values(), 50))

    async with one_member(Queue()) as group:
        queue = Twins(Queue, group, SimpleNamespace(jobs={}))
        for start in range(0, size, _BATCH):
            await queue.execute(Queue.put, start)
        yield (count := queue.query("count", Queue.count_by_queue))
        yield queue.query("get-500", Queue.count_attempts)
        yield queue.query("page-of-50", Queue.page)
        yield queue.command("update-500", Queue.raise_priorities)
        with (
            temporary_database(os.environ.get(POSTGRES_VARIABLE)) as url,
            require("psycopg").connect(url, autocommit=True) as connection,
            counting_backend(connection.info.backend_pid, connection.info.dbname),
        ):
            connection.execute(_SCHEMA)
            with connection.cursor().copy("COPY jobs FROM STDIN") as copy:
                for number in range(size):
                    copy.write_row(_columns(number))
            connection.execute("VACUUM ANALYZE jobs")
            sql = "SELECT queue, count(*) FROM jobs GROUP BY queue"
            yield Row(
                "count-vs-postgres",
                count.work,
                lambda: dict(connection.execute(sql).fetchall()),
                "PostgreSQL",
            )
