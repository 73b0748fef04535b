"""Prepares a purge of deleted data, by examining timers, tasks and each unfinished `Sweep`.

Unfinished work may still refer to deleted data. What it no longer needs is erased, and the rest is reported.
"""

from typing import Final

from mosaik.protocol.reports.sweeps import SweepReport, describe_sweep
from mosaik.replica.lifecycle import RunningGroup
from mosaik.replica.requests.submission import OPERATORS
from mosaik.services.operations.timers import list_sweeps

_REMEDIES: Final = {
    "index": "correct the rows that `mosaik status` names, or deploy code without that index",
    "deletion": "remove the cause that `mosaik status` shows",
    "backfill": "remove the cause that `mosaik status` shows, or run `mosaik timer cancel KEY`",
}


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
