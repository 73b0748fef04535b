"""The check at the end of a crash test: the replicas agree, and their stores have lost nothing."""

from collections.abc import Sequence

from mosaik.state_machine.protocol.factory import create_machine
from mosaik.storage import Capability
from mosaik.testing.checks.agreement import assert_replicas_agree
from mosaik.testing.checks.durability import AcknowledgedCommandLost, assert_nothing_lost
from mosaik.testing.processes.fault_kinds import KINDS
from mosaik.testing.processes.random_faults import Faults, VacuousRun
from mosaik.testing.processes.recovery import (
    ClusterControls,
    read_capabilities,
    read_statuses,
    recover,
)
from mosaik.testing.recorder import AcknowledgedCommand
from mosaik.testing.report.timeline import Event, Timeline

__tracebackhide__ = True


def require_fault(timeline: Timeline, runs: Sequence[Faults]) -> None:
    """Raise `VacuousRun` unless a fault has happened."""
    # A caller's own fault may act on something else than the nodes, such as their database server.
    if any(name not in KINDS for run in runs for name in run.injected):
        return
    last_write = max((call.ended or 0 for call in timeline.calls if call.index), default=0)
    if not any(_is_fault(event, last_write) for event in timeline.events):
        raise VacuousRun(
            "the run is vacuous: no node was ended, paused or partitioned, and no command was "
            "acknowledged after a disk fault; run the workload in `async with cluster.faults():`, "
            "whose kinds= also takes a fault of your own"
        )


def _is_fault(event: Event, last_write: float) -> bool:
    match event.track:
        case "role":
            return event.state == "down" and bool(event.text)
        case "pause" | "network":
            return bool(event.state)
        case "disk" | "mark":
            return bool(event.state) and event.time < last_write  # Only a write meets it.


async def check_consistency(
    cluster: ClusterControls, acknowledged: Sequence[AcknowledgedCommand], timeout: float
) -> None:
    """Implement `Cluster.assert_consistent`."""
    if not acknowledged:
        raise VacuousRun(
            "the run is vacuous: no command was acknowledged; send the commands through "
            "`recorder.execute(client, command)`, and do not suppress all their errors"
        )
    await _check_states(cluster, timeout)
    if Capability.KILL_SAFE not in await read_capabilities(cluster):
        await _check_applied(cluster, max(each.index for each in acknowledged))
        return
    names = sorted({node.settings["group"]["machine"] for node in cluster.nodes})
    newest = max(map(create_machine, names), key=lambda machine: machine.version)
    await cluster.kill()  # A graceful stop would hide a store that buffers its writes.
    assert_nothing_lost(acknowledged, await cluster.read_logs(newest.command_type))
    await _check_states(cluster, timeout)


async def _check_states(cluster: ClusterControls, timeout: float) -> None:
    await recover(cluster, timeout)
    if len(cluster.nodes) > 1:
        await assert_replicas_agree(cluster.nodes)


async def _check_applied(cluster: ClusterControls, last: int) -> None:
    """Check the length of volatile logs, which cannot be read from outside their processes."""
    applied = min(each["applied"] for each in await read_statuses(cluster))
    if applied < last:
        raise AcknowledgedCommandLost(
            f"entry {last} was acknowledged, but the log ends at {applied}; a volatile store "
            "does not survive a kill"
        )
