"""What the benchmark needs of a system that runs tasks."""

from typing import Protocol

from mosaik.testing import Process


class TaskSystem(Protocol):
    """A running system. Its ``worker`` runs the tasks. Times are monotonic."""

    worker: Process

    async def enqueue(self, port: int) -> tuple[float, float]:
        """Enqueue a call of `report_start`. Return the times of the call and of its acknowledgement."""
        ...

    async def load(self, callers: int, until: float) -> int:
        """Let each caller enqueue one task after another, and return their number."""
        ...

    async def is_idle(self) -> bool:
        """Return True if the success of every task is committed."""
        ...

    async def pids(self) -> list[int]:
        """Return the processes whose CPU time counts."""
        ...
