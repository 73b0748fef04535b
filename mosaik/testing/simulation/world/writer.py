"""The writer of a store without a thread: its commits take virtual time."""

from __future__ import annotations

from functools import partial
from queue import Empty
from typing import Final

from mosaik.storage.contract import Store
from mosaik.storage.writer import IDLE_DELAY, Job, Stop, Worker, WriteRequest
from mosaik.testing.simulation.world.disk import SimEnvironment
from mosaik.testing.simulation.world.scheduler import Scheduler

__all__ = ["SimWorker"]

#: Virtual seconds that a job takes which is not a commit.
_JOB: Final = 0.0003


class SimWorker(Worker):
    """What the shipped worker does, driven by a scheduler.

    Attributes:
        store: its environment.
        writing: the transaction that is under way.
    """

    def __init__(self, store: Store) -> None:
        assert isinstance(store, SimEnvironment)
        super().__init__(store)
        self.writing: list[WriteRequest] | None = None
        self.dead = False
        self._busy = False
        self._worked = 0.0
        self._node: Final = store.node
        self._scheduler: Final[Scheduler] = store.node.scheduler
        store.node.worker = self
        self.sim_store: Final = store

    def start(self) -> None:
        """It begins when there is something to do."""

    def submit(self, item: WriteRequest | Job | Stop) -> None:
        super().submit(item)
        if not self._busy:
            self._busy = True
            self._scheduler.soon(self._next_item)

    def _next_item(self) -> None:
        if self.dead:
            return
        item, self.carried_over = self.carried_over, None
        if item is None:
            try:
                item = self.queue.get_nowait()
            except Empty:
                self._busy, self._worked = False, self._scheduler.now
                self._scheduler.after(IDLE_DELAY, partial(self._rest, self._worked))
                return
        if isinstance(item, Stop):
            self.dead = True
        elif isinstance(item, Job):
            self._scheduler.after(_JOB, partial(self._done, item))
        else:
            self.writing = self.gather(item)
            self._scheduler.after(self._node.disk_delay(), self._landed)

    def _fail(self, error: Exception) -> None:
        """A store may fail as its disk does, and in no other way."""
        super()._fail(error)
        self._node.simulation.failed(error, f"the store of {self._node.name}")

    def _done(self, job: Job) -> None:
        if not self.dead:
            self.work(job)
            self._scheduler.soon(self._next_item)

    def _landed(self) -> None:
        if not self.dead and self.writing is not None:
            writes, self.writing = self.writing, None
            self.commit(writes)
            self._scheduler.soon(self._next_item)

    def _rest(self, since: float) -> None:
        if not (self.dead or self._busy) and self._worked == since and not self.sim_store.closed:
            self.idle()
