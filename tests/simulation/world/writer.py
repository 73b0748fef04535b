"""A store's writer without a thread. Its commits take virtual time."""

from functools import partial
from queue import Empty
from typing import Final

from mosaik.primitives.run import runs_of
from mosaik.storage.writer import IDLE_DELAY, Job, Stop, Worker, WriteRequest
from tests.simulation.world.context import RunContext
from tests.simulation.world.store import SimStore

__all__ = ["SimWorker"]

#: The duration of a job other than a commit, in virtual seconds.
_JOB_SECONDS: Final = 0.0003


class SimWorker(Worker):
    """The production worker, driven by the scheduler instead of a thread.

    Attributes:
        sim_store: The store that it writes to.
        in_flight: The writes of the transaction in progress, or None.
        stopped: Whether it was stopped or its process crashed.
    """

    def __init__(self, context: RunContext, store: SimStore) -> None:
        super().__init__(store)
        self.sim_store: Final = store
        self.in_flight: list[WriteRequest] | None = None
        self.stopped = False
        self._context: Final = context
        self._scheduler: Final = context.scheduler
        self._busy = False
        self._idle_since = 0.0

    def start(self) -> None:
        """Do nothing. `submit` schedules the work."""

    def submit(self, item: WriteRequest | Job | Stop) -> None:
        super().submit(item)
        if not self._busy:
            self._busy = True
            self._scheduler.soon(self._start_next_item)

    def _start_next_item(self) -> None:
        if self.stopped:
            return
        item, self.carried_over = self.carried_over, None
        if item is None:
            try:
                item = self.queue.get_nowait()
            except Empty:
                self._busy, self._idle_since = False, self._scheduler.now
                self._scheduler.after(IDLE_DELAY, partial(self._on_idle_timeout, self._idle_since))
                return
        if isinstance(item, Stop):
            self.stopped = True
        elif isinstance(item, Job):
            self._scheduler.after(_JOB_SECONDS, partial(self._finish_job, item))
        else:
            self.in_flight = self.gather(item)
            disk = self.sim_store.disk
            size = sum(run.size for each in self.in_flight for run in runs_of(each.batch.entries))
            seconds = self._context.rng.uniform(*disk.commit_seconds) + size * disk.seconds_per_byte
            self._scheduler.after(seconds, self._finish_commit)

    def _fail(self, error: Exception) -> None:
        """Fail the run. A store may raise storage errors only, so any other exception is a bug."""
        super()._fail(error)
        self._context.report_error(error, f"the store of {self.sim_store.disk.name}")

    def _finish_job(self, job: Job) -> None:
        if not self.stopped:
            self.work(job)
            self._scheduler.soon(self._start_next_item)

    def _finish_commit(self) -> None:
        if not self.stopped and self.in_flight is not None:
            writes, self.in_flight = self.in_flight, None
            self.commit(writes)
            self._scheduler.soon(self._start_next_item)

    def _on_idle_timeout(self, since: float) -> None:
        if (
            not (self.stopped or self._busy)
            and self._idle_since == since
            and not self.sim_store.closed
        ):
            self.idle()
