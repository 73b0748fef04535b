"""`RunnerPaging`, through which a member keeps a `Machine`'s state in a file instead of in memory."""

from collections.abc import Iterator
from itertools import chain
from typing import Final

from mosaik.machines.machine.declarations.emitter import snapshot_events
from mosaik.machines.machine.evaluation.runner import SNAPSHOT_MAGIC, Runner
from mosaik.machines.machine.rows.listing import adopt_pages, list_pages, paged_collections
from mosaik.machines.machine.rows.pool import ROW_OVERHEAD, PagePool
from mosaik.machines.machine.rows.store import DROP
from mosaik.primitives.page_file import PageFile

#: The part of the budget that is for decoded values. The rest is for pages.
_DECODED_SHARE: Final = 0.25


class RunnerPaging:
    """Implements `Paging`: keeps a `Machine`'s containers in a file of pages, and writes checkpoints."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._decoded_in_memory: int | None = None

    def limit_cache(self, size: int) -> None:
        # Queries and commands have a cache each.
        self._runner.decoded_limit = self._decoded_in_memory = 2 * size

    def use(self, file: PageFile | None, memory: int) -> None:
        decoded = int(memory * _DECODED_SHARE)
        self._runner.next_pool = None if file is None else PagePool(file, memory - decoded)
        self._runner.decoded_limit = self._decoded_in_memory if file is None else decoded

    def checkpoint(self, pins: list[object]) -> Iterator[bytes]:
        fork = self._runner.rows.fork()
        assert fork.pool is not None
        others = fork.fork()
        others.apply((DROP, name) for name in paged_collections(fork))
        events = snapshot_events(self._runner.history)
        return chain([SNAPSHOT_MAGIC], events, others.snapshot(), list_pages(fork, fork.pool, pins))

    def resume(self, chunks: Iterator[bytes], pins: list[object]) -> None:
        self._runner.restore(chunks)
        rows = self._runner.rows.fork()  # Another thread may read an attribute meanwhile.
        assert rows.pool is not None
        adopt_pages(rows, rows.pool, chunks, pins)
        self._runner.rows = rows

    def memory_bytes(self) -> int:
        runner = self._runner
        if (pool := runner.rows.pool) is not None:
            return runner.decoded_bytes + pool.used
        sizes = runner.attribute_sizes()
        return runner.decoded_bytes + sum(size + ROW_OVERHEAD * rows for _, rows, size in sizes)
