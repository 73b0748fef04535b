"""Prepares a purge of deleted data, by waiting for *sweeps* (background jobs on all rows) and other work.

Unfinished work may still refer to deleted data. What it no longer needs is erased, and the rest is reported.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from mosaik.replica.apply.sweep_reports import SweepReport, describe_sweep
from mosaik.replica.lifecycle import RunningGroup
from mosaik.replica.requests.request import OPERATORS
from mosaik.services.operations.timers import list_sweeps

#: Seconds between two looks at the sweeps, and for which a purge waits although none of them advances.
_POLL: Final = 0.2
_PATIENCE: Final = 10.0
_REMEDIES: Final = {
    "index": "correct the rows that `mosaik status` names, or deploy code without that index",
    "deletion": "remove the cause that `mosaik status` shows",
    "backfill": "remove the cause that `mosaik status` shows, or run `mosaik timer cancel`",
}


def is_awaited(sweep: SweepReport) -> bool:
    """Return True if a purge waits for this sweep before it begins."""
    return sweep.kind != "check" and not sweep.fault


async def wait_for_sweeps(ask: Callable[[], Awaitable[Sequence[SweepReport]]]) -> None:
    """Wait for the sweeps that are running now, for as long as they advance. They may be deleting rows.

    Reports have no ids, so a sweep is recognized by its name and its progress. A sweep that starts later has
    made less progress, so it is not waited for.
    """
    clock = asyncio.get_running_loop().time
    sweeps = await ask()
    followed = {(each.kind, each.name): 0 for each in sweeps if is_awaited(each)}
    deadline = clock() + _PATIENCE
    while (progress := _progress_of(sweeps, followed)) and clock() < deadline:
        if progress != followed:
            followed, deadline = progress, clock() + _PATIENCE
        await asyncio.sleep(_POLL)
        sweeps = await ask()


def _progress_of(
    sweeps: Sequence[SweepReport], followed: dict[tuple[str, str], int]
) -> dict[tuple[str, str], int]:
    """Return how many rows each of the ``followed`` sweeps has visited, by its kind and name.

    ``followed`` is the previous result. If several sweeps have one name, the slowest counts.
    """
    progress: dict[tuple[str, str], int] = {}
    for sweep in sweeps:
        name = sweep.kind, sweep.name
        if is_awaited(sweep) and name in followed and sweep.done >= followed[name]:
            progress[name] = min(sweep.done, progress.get(name, sweep.done))
    return progress


async def prepare_unfinished_work(running: RunningGroup) -> list[str]:
    """Erase the data that pending timers, tasks and sweeps no longer need, and describe what must stay.

    Return a message with a remedy for each piece of work that keeps the purge from being complete. The member
    must have caught up with the log.
    """
    # The check of the rows writes nothing.
    texts = [_describe(each) for each in list_sweeps(running) if each.kind != "check"]
    work = await running.host.kind.unfinished_work()
    for command in work.commands:
        await running.requests.execute_in_session(command, None, None, source=OPERATORS)
    return [f"{each}. Then purge again" for each in (*texts, *work.failures)]


def _describe(sweep: SweepReport) -> str:
    """Return the message, with a remedy, for a sweep that keeps a purge from being complete.

    The sweep's error is left out, because it may quote the key that is being erased.
    """
    if sweep.fault:
        return f"{describe_sweep(sweep)} is stopped; {_REMEDIES[sweep.kind]}, and let it end"
    return f"{describe_sweep(sweep)} has not ended; wait until `mosaik status` no longer lists it"
