"""Takes all chunks of a `snapshot` method that reads the live state, while no command is applied.

Theory of operation
-------------------
Unless a machine declares `copies_state`, its generator may read the state at any step. The applier is
therefore paused until a thread has read all of the generator's chunks into memory. The snapshot store gets
the chunks only afterwards, so commands never wait for it. The event loop goes on: entries are stored and
committed, and queries read the state that stands still.

All members capture their states at the same index, so a generator that hangs would stop the whole group. The
pause therefore has a limit. The snapshot is discarded if an entry is applied before the generator has ended.
The limit then doubles, so that a generator which is only slow succeeds in the end.
"""

import asyncio
from collections import deque
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack
from typing import Final

from mosaik._util.logging import get_logger
from mosaik._util.loops import run_to_completion, start_in_thread
from mosaik.errors import SnapshotUnavailable
from mosaik.replica.apply.applier import Applier

log = get_logger("mosaik.groups")

#: Seconds for which commands wait for a generator at first.
_FIRST_LIMIT: Final = 30.0
#: Seconds from which a pause is logged.
_SLOW: Final = 1.0
_REMEDY: Final = "Copy the state before the first yield, and declare that with @copies_state"


class Drainer:
    """Takes the chunks of one replica's machine on a thread, and applies no entry meanwhile."""

    def __init__(self, applier: Applier) -> None:
        self._applier = applier
        self._name = type(applier.machine).__name__
        self._limit = _FIRST_LIMIT

    async def drain(
        self, chunks: Iterator[bytes], translating: AbstractContextManager[None]
    ) -> deque[bytes]:
        """Return all ``chunks``. Await this before the event loop can apply another entry.

        Raise the iterator's error as ``translating`` changes it, or `SnapshotUnavailable` if the iterator has
        outlasted the pause. Even a cancelled call ends only when the thread has left the machine's code.
        """
        applier, name, limit = self._applier, self._name, self._limit
        loop = asyncio.get_running_loop()
        index, started_at = applier.applied, loop.time()
        taken, is_wanted = deque[bytes](), True

        def take() -> None:
            with translating:
                for chunk in chunks:
                    taken.append(chunk)
                    if not is_wanted or applier.applied != index:
                        return

        def end_pause() -> None:
            log.error("%s.snapshot() has not ended after %g s; commands continue", name, limit)
            pause.close()

        with ExitStack() as pause:
            pause.enter_context(applier.paused())
            pause.callback(loop.call_later(limit, end_pause).cancel)
            job = start_in_thread(None, lambda: applier.isolation.run(take))
            try:
                await asyncio.wait([job])
            except asyncio.CancelledError:
                is_wanted = False
                await run_to_completion(asyncio.gather(job, return_exceptions=True))
                raise
        error = job.exception()
        if applier.applied != index:  # That may also be why the generator has raised.
            self._limit *= 2
            raise SnapshotUnavailable(f"{name}.snapshot() took more than {limit:g} s. {_REMEDY}")
        if error is not None:
            raise error
        if (seconds := loop.time() - started_at) > _SLOW:
            log.warning("%s.snapshot() paused commands for %.1f s. %s", name, seconds, _REMEDY)
        return taken
