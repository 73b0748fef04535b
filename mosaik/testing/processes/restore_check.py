"""The part of a crash test's final check that exercises the machine's `snapshot` and `restore`.

Theory of operation
-------------------
With the default policy, a test is too short for a snapshot to become due. So every node has applied every
command itself, and only one node is made to take a snapshot here. The others remain a reference that no
`restore` has touched. If all nodes were restored, they would agree on a wrong state.

The node is killed and restarted, so that a new process restores the snapshot. Two kinds of node do not
restore at a restart: one with a volatile store, and one whose machine resumes after `last_applied`. Such a
node resets and restores its machine while it runs.

A test that takes snapshots itself may have had every node restored, and the logs may be pruned. The reference
is then a machine in this process, which applies the acknowledged commands.
"""

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

from mosaik.replica.snapshots.resume import may_be_durable
from mosaik.state_machine.protocol.factory import create_machine
from mosaik.state_machine.protocol.state_machine import StateMachine
from mosaik.testing.checks.agreement import (
    ReplicaState,
    find_difference,
    has_no_command_between,
    read_states,
)
from mosaik.testing.checks.snapshots import Script, check_snapshots
from mosaik.testing.processes.random_faults import VacuousRun
from mosaik.testing.processes.recovery import ClusterControls, recover
from mosaik.testing.recorder import AcknowledgedCommand

__tracebackhide__ = True

_SUSPECTS: Final = (
    "The suspects are snapshot() and restore(), because the state changed when it was restored. "
    "restore() must rebuild exactly what snapshot() saw, including the order of each list and dict. "
    "If a difference is harmless, as in a cache, define __getstate__() to leave it out."
)


async def check_restore(
    cluster: ClusterControls,
    acknowledged: Sequence[AcknowledgedCommand],
    timeout: float,
    *,
    may_restart: bool,
) -> None:
    """Make one node take a snapshot and restore it, and check that its state is unchanged.

    All faults must have been undone. The node is restarted for the restore only if `may_restart` is true.
    """
    statuses = {node: await node.status() for node in cluster.nodes}
    # Spare the nodes that have applied every command, and avoid an election.
    node = min(statuses, key=lambda it: (not statuses[it]["restored"], statuses[it]["is_leader"]))
    factory = partial(create_machine, node.settings["group"]["machine"])
    machine = factory()
    if not machine.supports_snapshots:
        return
    before = (await read_states([node], timeout))[node.name]
    if may_restart:
        await node.process.request("snapshot", timeout=timeout)
        await node.restart()
        await recover(cluster, timeout)
    if _has_own_snapshots(machine) and not (may_restart and (await node.status())["restored"]):
        await node.process.request("restore", timeout=timeout)
    _compare(node.name, before, await read_states(cluster.nodes, timeout))
    has_reference = not all(status["restored"] for status in statuses.values())
    # Two instances of a durable machine would share their files.
    if not has_reference and _has_own_snapshots(machine) and not may_be_durable(machine):
        commands = [each.command for each in sorted(acknowledged, key=lambda each: each.index)]
        script = Script(factory, commands, version=statuses[node]["machine_version"])
        if not await asyncio.to_thread(script.changes_state):
            raise VacuousRun(
                "every node was restored from a snapshot, and the recorded commands leave a new machine "
                "unchanged, so nothing shows that snapshot() and restore() are right. Send every "
                "command through the recorder, also those that prepare the state"
            )
        await asyncio.to_thread(check_snapshots, script, 4)


def _has_own_snapshots(machine: StateMachine[Any, Any, Any]) -> bool:
    """Return True if the application has written `snapshot` or `restore`, and not mosaik."""
    methods = type(machine).snapshot, type(machine).restore
    return any(not method.__module__.startswith("mosaik.") for method in methods)


def _compare(name: str, before: ReplicaState, states: Mapping[str, ReplicaState]) -> None:
    """Compare the restored node with the others, and with its own state before the snapshot."""
    compared = {other: state for other, state in states.items() if other != name}
    if has_no_command_between(before, states[name]):
        compared[f"{name} before its snapshot"] = before
    compared[f"{name} restored from its snapshot"] = states[name]
    if (difference := find_difference(compared, _SUSPECTS)) is not None:
        raise difference
