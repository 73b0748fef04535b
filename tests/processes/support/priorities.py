"""A table of jobs that counts how often an operator has corrected each."""

from collections import Counter
from dataclasses import dataclass
from typing import Annotated, Any

from mosaik import IndexOf, Machine, Table, command, query


@dataclass
class Job:
    queue: str
    priority: int = 0
    touches: int = 0
    corrections: int = 0


class Jobs(Machine, name="jobs"):
    jobs: Table[int, Job]
    by_priority: Annotated[Table[tuple[int, int], int], IndexOf("jobs", "priority")]
    corrected: int = 0

    def on_correction(self, attribute: str, key: Any, before: Any, after: Any) -> None:
        after.corrections += 1
        self.corrected += 1

    @command
    def add(self, start: int, stop: int, queue: str) -> None:
        self.jobs.update({number: Job(queue) for number in range(start, stop)})

    @command
    def touch(self, number: int) -> None:
        """Also undo the correction, so that a repeated step would not find the new value."""
        self.jobs[number].touches += 1
        self.jobs[number].priority = 0

    @query
    def progress(self) -> int:
        return self.corrected

    @query
    def corrections(self) -> dict[str, int]:
        return dict(Counter(f"{job.queue} {job.corrections}" for job in self.jobs.values()))

    @query
    def touches(self) -> int:
        return sum(job.touches for job in self.jobs.values())

    @query
    def ordinary(self) -> list[int]:
        return [number for _, number in self.by_priority.range(prefix=(0,))]
