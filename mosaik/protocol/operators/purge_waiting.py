"""How the caller of a purge waits for the machine's sweeps (`SweepReport`), and then for the members.

It needs only reports, so `Group.purge` and `Operator.purge` share it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from mosaik.errors import OutcomeUnknown
from mosaik.protocol.reports.purge import PurgeReport
from mosaik.protocol.reports.sweeps import SweepReport

#: Seconds between two reports, and for which a purge waits although none of the sweeps advances.
_POLL: Final = 0.2
_PATIENCE: Final = 10.0
#: The number of reports for which a caller waits for absent members, who may only be reopening their stores.
_MAX_IDLE_REPORTS: Final = 15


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


async def follow_purge(index: int, ask: Callable[[], Awaitable[PurgeReport]]) -> PurgeReport:
    """Ask for reports until no member can do more for the purge at ``index``, and return the last one."""
    idle = 0
    while True:
        report = await ask()
        states = {each.state for each in report.members}
        if (
            report.backup is not None
            and report.backup.state == "working"
            and states & {"done", "incomplete"}
        ):
            states.add("working")
        is_current = report.index >= index
        if is_current and states <= {"done", "failed", "incomplete"}:
            return report
        if report.has_quorum and (not is_current or states & {"working", "waiting"}):
            idle = 0
        elif (idle := idle + 1) > _MAX_IDLE_REPORTS:
            if is_current:
                return report
            raise unconfirmed_purge("the group has lost its quorum")
        await asyncio.sleep(_POLL)


def unconfirmed_purge(reason: object) -> OutcomeUnknown:
    """Return the error for a purge that has begun, and whose progress is unknown."""
    return OutcomeUnknown(
        f"the purge has begun, but cannot be followed: {reason}. The members go on by themselves; "
        "check `mosaik purge --status`"
    )
