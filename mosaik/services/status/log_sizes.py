"""Measures the stores' sizes in the background (`EngineStore.last_size`), so that a status never waits."""

import asyncio
import time
from collections.abc import Collection
from concurrent.futures import Executor
from contextlib import suppress
from typing import Final

from mosaik._util.loops import start_in_thread
from mosaik.errors import StorageError
from mosaik.replica.lifecycle import RunningGroup

#: Seconds between two searches for stores that are new or due.
_INTERVAL: Final = 1.0
#: Writes may wait for a measurement. So the pause after it is this many times as long, within these seconds.
_PAUSE_FACTOR: Final = 200
_MIN_PAUSE: Final = 4.0
_MAX_PAUSE: Final = 600.0


async def watch_log_sizes(groups: Collection[RunningGroup], threads: Executor) -> None:
    """Measure the stores of these groups in turn, until cancelled."""
    paused_until: dict[str, float] = {}
    while True:
        await asyncio.sleep(_INTERVAL)
        paused_until = {key: end for key, end in paused_until.items() if end > time.monotonic()}
        await _measure_due(groups, threads, paused_until)


async def _measure_due(
    groups: Collection[RunningGroup], threads: Executor, paused_until: dict[str, float]
) -> None:
    for store in {each.opened.store for each in groups if each.opened is not None}:
        if store.key in paused_until:
            continue
        began = time.monotonic()
        # The store has been closed meanwhile, or no thread can be started just now.
        with suppress(StorageError, RuntimeError, MemoryError):
            store.last_size = await start_in_thread(threads, store.size)
            pause = _PAUSE_FACTOR * (time.monotonic() - began)
            paused_until[store.key] = time.monotonic() + min(max(pause, _MIN_PAUSE), _MAX_PAUSE)
