"""The operations that a member carries out for an operator.

Each one does what the `Group` method of the same purpose does. The checks here only explain at once
why a change cannot succeed. Safety does not depend on them: the leader removes a voter only after a
majority of the others has stored a new entry; see `mosaik.consensus.membership.reconfigure`.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Final

from mosaik._util.validation import did_you_mean
from mosaik.errors import ConfigError, GroupError, Offline, UnknownMember
from mosaik.groups.clients.operator_wire import (
    GetStatus,
    Operation,
    Reconfigure,
    RemoveMember,
    TakeSnapshot,
    TransferLeader,
    Upgrade,
)
from mosaik.groups.reconfigure import reconfigure
from mosaik.groups.runtime.lifecycle import RunningGroup
from mosaik.groups.status import inspect_group, snapshot_report
from mosaik.groups.status.build import is_connected
from mosaik.groups.status.problems import is_disabled
from mosaik.primitives.ids import PeerId
from mosaik.primitives.membership import Configuration, Member, Role, Timeouts

log = logging.getLogger("mosaik.groups")

#: The names that `Reconfigure` accepts.
SETTINGS: Final = (*Timeouts.__struct_fields__, "max_voters")


async def perform(running: RunningGroup, operation: Operation, sender: PeerId) -> object:
    """Carry out an operation and return its result. The errors are those of `mosaik.Operator`."""

    def record(action: str) -> None:
        log.info("%s: the operator %s asks to %s", running.config, sender.short, action)

    if isinstance(operation, GetStatus):
        # An operator may ask only once, and stop a node if all is well. So detect a frozen member now.
        await running.mesh.statuses.probe()
        return await inspect_group(running)
    if running.has_ended:
        raise running.terminated()
    if isinstance(operation, TakeSnapshot):
        record("take a snapshot")
        snapshots = running.driver.snapshots
        url = snapshots.require_inventory().archive.store.url
        return snapshot_report(await snapshots.take(), url)
    # Not logged, because the operator repeats its request until there is a quorum.
    await running.mesh.statuses.refresh()
    configuration = _require_quorum(running)
    match operation:
        case RemoveMember(peer):
            record(f"remove {peer.short}")
            await _remove(running, configuration, peer)
            return None
        case TransferLeader(target):
            record(f"transfer leadership to {target.short if target else 'another voter'}")
            return await _transfer(running, configuration, target)
        case Upgrade():
            record("upgrade the machine version")
            return await running.upgrade()
        case Reconfigure(changes):
            record(f"reconfigure {changes!r:.500}")
            return await _reconfigure(running, changes)


async def _remove(running: RunningGroup, configuration: Configuration, peer: PeerId) -> None:
    _require_member(configuration, peer)
    remaining = [voter.peer for voter in configuration.voters if voter.peer != peer]
    if not remaining:
        raise GroupError(f"{peer.short} is the only voter; removing it would end the cluster")
    if missing := _missing_for_quorum(running, remaining):
        raise GroupError(
            f"removing {peer.short} would lose the quorum: without it, {missing}. Restore or remove "
            "these voters first"
        )
    if is_connected(running, peer):
        remedy = "stop it first"
        if len(remaining) == 1 and len(configuration.voters) == 2:
            remedy = (
                "the other voter has no quorum alone, so start a third node, then stop this one"
            )
        raise GroupError(f"{peer.short} is still running and would join again at once; {remedy}")
    await running.remove(peer)


async def _transfer(
    running: RunningGroup, configuration: Configuration, peer: PeerId | None
) -> bytes:
    if running.state.leader.value != running.node.peer:
        raise Offline("the leader has just changed; repeat the command")
    if peer == running.node.peer:
        return bytes(running.node.peer)
    if peer is not None:
        if _require_member(configuration, peer).role is not Role.VOTER:
            raise GroupError(f"{peer.short} is a learner and cannot lead; choose a voter")
        if not _is_available(running, peer):
            raise GroupError(f"{peer.short} is unreachable or cannot write; choose another voter")
    await running.transfer(peer)
    return bytes(peer or running.state.leader.value or b"")


async def _reconfigure(
    running: RunningGroup, changes: Mapping[str, int | float]
) -> dict[str, int | float]:
    for name in changes:
        if name not in SETTINGS:
            raise ConfigError(f"{name!r} cannot be reconfigured; {did_you_mean(name, SETTINGS)}")
    settings = await reconfigure(running, changes)
    return {name: getattr(settings, name) for name in SETTINGS}


def _require_quorum(running: RunningGroup) -> Configuration:
    """Return the latest configuration, or raise `Offline` if no change could be committed now."""
    view, leader = running.driver.view, running.state.leader.value
    if view is None:
        raise running.store_unavailable()
    missing = _missing_for_quorum(running, [voter.peer for voter in view.configuration.voters])
    if missing:
        raise Offline(
            f"the group has no quorum: {missing}. Restore them; if their data is lost, use "
            "`mosaik recover`"
        )
    if leader is None or not is_connected(running, leader):
        raise Offline("the group has no leader; `mosaik status` shows why")
    return view.configuration


def _missing_for_quorum(running: RunningGroup, voters: list[bytes]) -> str:
    """Say which voters are unavailable if the others are no majority. Otherwise return ""."""
    absent = [PeerId.from_bytes(each).short for each in voters if not _is_available(running, each)]
    if not absent or len(voters) - len(absent) > len(voters) // 2:
        return ""
    return f"{len(absent)} of {len(voters)} voters cannot be reached or cannot write ({', '.join(absent)})"


def _require_member(configuration: Configuration, peer: PeerId) -> Member:
    member = configuration.of_peer(peer)
    if member is None:
        raise UnknownMember(f"{peer.short} is not a member; `mosaik member list` shows them")
    return member


def _is_available(running: RunningGroup, peer: bytes) -> bool:
    view = running.driver.view
    return view is not None and is_connected(running, peer) and not is_disabled(running, view, peer)
