"""Two histories of one group meet: one dissolves into the other, or both say that they cannot.

Theory of operation
-------------------
With ``bootstrap_expect`` = 1, nodes that cannot see each other found histories of their own. When they
meet, leaders tell each other what their histories hold. A history that never took a client command may
be given up: its leader appends ``ABANDON(into)``, which is also a fence, since no leader appends a
command after it. Once that entry is *committed* nothing was ever acknowledged there and nothing ever
will be, so each member erases its life and joins the other history. If both hold committed commands,
nothing can be merged without losing some: both go on for their own members, and say so.

Only leaders decide, and only on the word of a leader that a quorum has just confirmed.
"""

from __future__ import annotations

from mosaik.consensus.effects import EventKind
from mosaik.consensus.membership import incarnation as incarnations
from mosaik.consensus.messages import AbandonedNotice, ClusterInfo, CommandStatus, Phase
from mosaik.consensus.state.core import Core
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.membership import Replica

__all__ = [
    "apply_dissolve",
    "heartbeat",
    "must_yield",
    "on_abandoned",
    "on_cluster_info",
]


def heartbeat(core: Core) -> None:
    """Tells the neighbours of other histories what ours holds."""
    if not core.bootstrapped:
        return
    info = ClusterInfo(
        cluster_id=core.cluster_id,
        term=core.term,
        bootstrapped=core.established,
        confirmed=core.quorum_confirmed >= core.now - 2 * core.parameters.heartbeat_interval,
        commands=core.client_class,
        volatile=core.configuration.volatile,
    )
    for peer, neighbour in core.neighbours.items():
        status = neighbour.status
        # One that knows of no commit may be what is left of a history: it wants to hear of ours.
        elsewhere = status is not None and status.phase is Phase.MEMBER
        if elsewhere and neighbour.cluster_id != core.cluster_id:
            core.send_peer(peer, info)


def on_cluster_info(core: Core, sender: Replica, info: ClusterInfo) -> None:
    """A leader of another history spoke, directly or through a member of ours."""
    if core.pristine or info.cluster_id == core.cluster_id:
        return
    if not core.is_leader:
        neighbour = core.neighbours.get(sender.peer)
        direct = neighbour is None or neighbour.cluster_id != core.cluster_id
        if direct and core.leader is not None and core.bonded(core.leader):
            core.send(core.leader, info)
        elif direct and core.leader is None:
            _left_behind(core, info)
        return
    if not (info.bootstrapped and info.confirmed and core.bootstrapped):
        return
    if core.client_class is CommandStatus.COMMITTED and info.commands is CommandStatus.COMMITTED:
        if info.cluster_id not in core.divergent:
            core.divergent = core.divergent | {info.cluster_id}
            core.report(
                EventKind.DIVERGENT_CLUSTER,
                f"{core.cluster_id[:5].hex()} and {info.cluster_id[:5].hex()} both hold commands; "
                "to give one up, stop its nodes, and run `mosaik log reset` on each",
            )
    elif must_yield(core, info):
        core.append(EntryKind.ABANDON, [info.cluster_id])


def _left_behind(core: Core, info: ClusterInfo) -> None:
    """Nobody leads here, and another history has a majority: this may be one that `recover` gave up."""
    # Without a leader nobody knows how much of the own log is committed.
    both = core.client_class is not CommandStatus.NONE and info.commands is CommandStatus.COMMITTED
    if both and info.bootstrapped and info.confirmed and info.cluster_id not in core.divergent:
        core.divergent = core.divergent | {info.cluster_id}
        core.report(
            EventKind.DIVERGENT_CLUSTER,
            f"nobody leads {core.cluster_id[:5].hex()} here, and {info.cluster_id[:5].hex()} has a leader and "
            "holds other commands; if `mosaik recover` gave this replica up, let its node join that history: "
            "`mosaik log reset`. If it chose this one, do that with the others, and not here",
        )


def must_yield(core: Core, info: ClusterInfo) -> bool:
    """Whether our history, having no client entry at all, has to give way to the other."""
    if core.fenced or core.client_class is not CommandStatus.NONE:
        return False
    # Of two empty groups the durable one remains; of two of one kind, the one with the lower id.
    ours = (core.configuration.volatile, core.cluster_id)
    return info.commands is CommandStatus.COMMITTED or (info.volatile, info.cluster_id) < ours


def apply_dissolve(core: Core) -> None:
    """A committed ``ABANDON`` ends this life; the leader first tells everybody."""
    if not core.fenced or core.summary.abandon > core.commit or not core.cluster_id:
        return
    if core.summary.abandon > core.log.stable:
        return
    entry = core.log.entry(core.summary.abandon)
    if entry is None:
        if core.dissolve_fetch != core.summary.abandon:
            core.dissolve_fetch = core.summary.abandon
            core.want(core.summary.abandon)
        return
    end(core, entry.payload)


def end(core: Core, into: bytes) -> None:
    """Leaves a dissolved history for good."""
    cluster_id = core.cluster_id
    core.report(
        EventKind.ABANDONED,
        f"{cluster_id[:5].hex()} into {into[:5].hex()}"
        if into
        else f"{cluster_id[:5].hex()} given up",
    )
    notice = AbandonedNotice(cluster_id, into)
    if core.is_leader:
        for peer in core.neighbours:
            core.send_peer(peer, notice)
    incarnations.end_incarnation(core, into)


def on_abandoned(core: Core, sender: Replica, notice: AbandonedNotice) -> None:
    """Somebody knows that a history was dissolved; if it is ours, we follow."""
    if not core.cluster_id or notice.cluster_id != core.cluster_id:
        return
    if core.client_class is CommandStatus.COMMITTED:
        core.report(EventKind.BUG, f"{sender} says that a history with commands was dissolved")
    else:
        end(core, notice.successor)
