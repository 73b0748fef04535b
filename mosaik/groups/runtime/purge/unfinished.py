"""Before a purge begins, erase what unfinished work can spare, and name the rest."""

from typing import Final

from mosaik.groups.runtime.lifecycle import RunningGroup
from mosaik.groups.runtime.machine.sweep_reports import SweepReport, describe_sweep
from mosaik.groups.runtime.timers import list_sweeps

_REMEDIES: Final = {
    "index": "correct the rows that `mosaik status` names, or deploy code without that index",
    "deletion": "remove the cause that `mosaik status` shows",
    "backfill": "remove the cause that `mosaik status` shows, or run `mosaik timer cancel`",
}


async def prepare_unfinished_work(running: RunningGroup) -> list[str]:
    """Return a text with a remedy for all work that fails the purge. The member must have caught up."""
    # The check of the rows writes nothing.
    texts = [_describe(each) for each in list_sweeps(running) if each.kind != "check"]
    work = await running.host.kind.unfinished_work()
    for command in work.commands:
        await running.requests.execute_in_session(command, None, None)
    return [f"{each}. Then purge again" for each in (*texts, *work.failures)]


def _describe(sweep: SweepReport) -> str:
    """Leave the fault out, because it may quote the key that is being erased."""
    if sweep.fault:
        return f"{describe_sweep(sweep)} is stopped; {_REMEDIES[sweep.kind]}, and let it end"
    return f"{describe_sweep(sweep)} has not ended; wait until `mosaik status` no longer lists it"
