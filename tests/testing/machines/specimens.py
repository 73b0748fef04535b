"""A correct job queue, and variants of it with one bug or one harmless liberty each."""

from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum

from mosaik import Machine, Rejected, command, query


class Priority(Enum):
    HIGH = 1
    LOW = 2


@dataclass(frozen=True)
class Job:
    name: str
    priority: Priority
    due: datetime
    tags: frozenset[str]


class Jobs(Machine, name="jobs"):
    waiting: dict[str, Job] = {}
    running: dict[str, Job] = {}
    added: int = 0
    budget: Decimal = Decimal(0)

    @command
    def add(self, job: Job) -> str:
        self.validate(job)
        self.added += 1
        self.waiting[id := f"job-{self.added}"] = job
        return id

    def validate(self, job: Job) -> None:
        if job.due.tzinfo is None:
            raise Rejected("due needs a time zone")

    @command
    def claim(self) -> str | None:
        if not self.waiting:
            return None
        id = min(self.waiting, key=lambda id: self.waiting[id].due)
        self.running[id] = self.waiting.pop(id)
        self.schedule(Jobs.expire(id), after=30, key=id)
        return id

    @command
    def finish(self, id: str) -> list[str]:
        if id not in self.running:
            raise Rejected("not running")
        self.cancel(id)
        return sorted(self.running.pop(id).tags)

    @command
    def expire(self, id: str) -> None:
        if id in self.running:
            self.waiting[id] = self.running.pop(id)

    @command
    def fund(self, amount: Decimal) -> None:
        if not amount.is_finite() or not 0 < amount < 10**9:
            raise Rejected("not an amount")
        self.budget += amount

    @query
    def job(self, id: str) -> tuple[Job, int]:
        return self.waiting[id], self.context.time_ms


def each_job_is_in_one_place(jobs: Jobs) -> bool:
    return not jobs.waiting.keys() & jobs.running.keys()


class NaiveDatetime(Jobs):
    def validate(self, job: Job) -> None:
        pass


class NotANumber(Jobs):
    @command
    def fund(self, amount: Decimal) -> None:
        if amount <= 0 or amount >= 10**9:
            raise Rejected("not an amount")
        self.budget += amount


class ChangeBeforeRejection(Jobs):
    @command
    def finish(self, id: str) -> list[str]:
        self.waiting.pop(id, None)
        return super().finish(id)


class ChangeInQuery(Jobs):
    @query
    def job(self, id: str) -> tuple[Job, int]:
        return self.waiting.pop(id), 0


class SharedList(Jobs):
    notes: dict[str, list[str]] = {}

    def validate(self, job: Job) -> None:
        super().validate(job)
        self.notes.update(dict.fromkeys(job.tags, [job.name]))  # noqa: RUF024 - the bug


class HashOrder(Jobs):
    tags: list[str] = []

    def validate(self, job: Job) -> None:
        super().validate(job)
        self.tags += job.tags


class WallClock(Jobs):
    def validate(self, job: Job) -> None:
        super().validate(job)
        if job.due < datetime.now(UTC):
            raise Rejected("in the past")


class Duplicate(Jobs):
    @command
    def expire(self, id: str) -> None:
        if id in self.running:
            self.waiting[id] = self.running[id]


class BrokenTimer(Jobs):
    """Only a timer can reach the bug, because no caller guesses the argument."""

    @command
    def fund(self, amount: Decimal) -> None:
        self.schedule(Jobs.expire("the " * 10), after=7200, key="budget")

    @command
    def expire(self, id: str) -> None:
        if id == "the " * 10:
            raise RuntimeError("fired")
