"""The replicated state of the queue. The nodes, the web front and the workers all import it."""

from dataclasses import dataclass
from enum import Enum
from typing import Literal

from mosaik import Machine, Rejected, Table, command, query

MAX_ATTEMPTS = 8
KEEP_SECONDS = 24 * 3600


class Channel(Enum):
    """How a notification is delivered."""

    EMAIL = "email"
    PUSH = "push"


@dataclass
class Job:
    """One notification, and how far it has come."""

    id: int
    channel: Channel
    text: str
    priority: int
    state: Literal["ready", "running", "waiting", "done", "dead"] = "ready"
    attempt: int = 0
    error: str = ""  # why the last failed attempt failed


class Expired(Rejected):
    """The attempt is no longer running, so another worker may have the job."""


class Jobs(Machine, name="jobs"):
    """A priority queue. A job has at most one timer, which each change of its state replaces."""

    jobs: dict[int, Job] = {}
    ready: Table[tuple[int, int], None]  # sorted by (-priority, id)
    last_id: int = 0

    @command
    def submit(self, channel: Channel, text: str, priority: int) -> int:
        """Add a job, and return its id. Higher priorities run first, and equal ones in order."""
        self.last_id += 1
        self.jobs[self.last_id] = Job(self.last_id, channel, text, priority)
        self.ready[-priority, self.last_id] = None
        return self.last_id

    @command
    def take(self, timeout: float) -> Job | None:
        """Start an attempt at the first job. It fails unless it is finished in `timeout` seconds."""
        if not 0 < timeout <= 3600:
            raise Rejected("the timeout must be positive, and at most an hour")
        if not self.ready:
            return None
        rank, job_id = next(iter(self.ready))
        del self.ready[rank, job_id]
        job = self.jobs[job_id]
        job.state = "running"
        job.attempt += 1
        self.schedule(Jobs.fail(job.id, job.attempt, "timed out"), after=timeout, key=str(job.id))
        return job

    @command
    def finish(self, job_id: int, attempt: int) -> None:
        self._end(self._running(job_id, attempt), "done")

    @command
    def fail(self, job_id: int, attempt: int, error: str) -> None:
        """Retry the job after 1, 2, 4, ... seconds, or give it up."""
        job = self._running(job_id, attempt)
        job.error = error
        if attempt >= MAX_ATTEMPTS:
            self._end(job, "dead")
        else:
            job.state = "waiting"
            self.schedule(Jobs.retry(job_id), after=2 ** (attempt - 1), key=str(job_id))

    @command
    def retry(self, job_id: int) -> None:
        job = self.jobs.get(job_id)
        if job is None or job.state != "waiting":
            raise Rejected(f"job {job_id} is not waiting")
        job.state = "ready"
        self.ready[-job.priority, job_id] = None

    @command
    def forget(self, job_id: int) -> None:
        job = self.jobs.get(job_id)
        if job is None or job.state not in {"done", "dead"}:
            raise Rejected(f"job {job_id} has not ended")
        del self.jobs[job_id]

    @query
    def job(self, job_id: int) -> Job | None:
        return self.jobs.get(job_id)

    def _running(self, job_id: int, attempt: int) -> Job:
        job = self.jobs.get(job_id)
        if job is None or (job.state, job.attempt) != ("running", attempt):
            raise Expired(f"attempt {attempt} of job {job_id} is not running")
        return job

    def _end(self, job: Job, state: Literal["done", "dead"]) -> None:
        job.state = state
        self.schedule(Jobs.forget(job.id), after=KEEP_SECONDS, key=str(job.id))
