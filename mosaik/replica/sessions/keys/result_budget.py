"""Divides among a node's groups the disk space for the results of commands with idempotency keys.

Results may take a tenth of the volume that holds the data directory. Each snapshot has a copy of them, so
with the default policy they fill up to four tenths while a snapshot is written. A group may use whatever the
others leave, and at least an equal part. So an idle group costs a busy one nothing, and a budget shrinks
only as fast as other groups add results, which leaves the status time to warn.
"""

import shutil
import time
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final

from mosaik._util.loops import io_executor, run_io, start_in_thread
from mosaik.replica.sessions.keys.pages import MEMORY_BUDGET, PageStore

#: The results of all groups take at most this fraction of the volume.
#: Limit: The results that are kept for idempotency keys
#: Value: {_VOLUME_SHARE:percent} of the data directory's volume, or
#:     {mosaik.replica.sessions.keys.pages.MEMORY_BUDGET:size} with a log in memory
#: Beyond it: The oldest results are dropped, but their keys are kept. A retry then gets no result.
#: Warning: `idempotency_results_nearly_full`
#: Metric: `mosaik_group_idempotency_result_bytes`
#: Remedy: Return smaller results, shorten the period, or enlarge the volume.
_VOLUME_SHARE: Final = 0.1
#: The least seconds between two measurements of the volume, which an operator may enlarge.
_MEASURE_INTERVAL: Final = 10.0


class ResultBudget:
    """Divides the disk space for the results of idempotency keys among a node's groups.

    It sets `PageStore.file_budget` for each group that may have a page file.
    """

    def __init__(self) -> None:
        self._data_dir = Path()
        #: The bytes for all groups. It stays at this if the volume does not tell its size.
        self._total = MEMORY_BUDGET
        self._measured_at = -inf
        self._used: Final[dict[PageStore, int]] = {}

    async def join(self, store: PageStore, data_dir: Path) -> None:
        """Give a starting group its share of the disk space for results, before it loads any."""
        if not self._used:
            self._data_dir = data_dir
            self._measured_at = time.monotonic()
            await run_io(self._data_dir, self._measure)
        self._used[store] = 0
        self._divide()

    def update(self, store: PageStore, used: int) -> None:
        """Note that a group's results take ``used`` bytes, and divide the space again if that has changed."""
        if self._used[store] == used:
            return
        self._used[store] = used
        self._divide()
        if time.monotonic() - self._measured_at > _MEASURE_INTERVAL:
            self._measured_at = time.monotonic()
            measuring = start_in_thread(io_executor(self._data_dir), self._measure)
            measuring.add_done_callback(lambda _: self._divide())

    def leave(self, store: PageStore) -> None:
        self._used.pop(store, None)
        self._divide()

    def _measure(self) -> None:
        with suppress(OSError):
            self._total = (
                int(shutil.disk_usage(self._data_dir).total * _VOLUME_SHARE) or self._total
            )

    def _divide(self) -> None:
        free = self._total - sum(self._used.values())
        users = sum(map(bool, self._used.values()))
        for store, used in self._used.items():
            equal_part = self._total // (users + (not used))
            store.file_budget = max(equal_part, used + free)
