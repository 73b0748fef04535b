"""The problems of the cluster: its quorum, leader and size, a split, a differing state, and catching up."""

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from mosaik._util.text import format_some
from mosaik.consensus import START_OVER, BootstrapProgress, View
from mosaik.encoding.digest import short
from mosaik.protocol.reports.group import GroupReport, Problem
from mosaik.replica.lifecycle import RunningGroup
from mosaik.services.status.problems.texts import describe

_RESET: Final = "Stop the node, run `mosaik log reset`, and start it again as a new member."

TEXTS: Final = {
    "not_bootstrapped": (
        "critical",
        "This node is waiting to bootstrap or join the group{progress}.",
        "Start the other nodes. Check that they have the same key, state machine and settings, and "
        "that the bootstrap addresses are reachable.",
    ),
    "awaiting_members": (
        "critical",
        "This cluster was restored, and refuses commands until it has {awaited} durable members. It has "
        "{found}.",
        "Start the other nodes with empty stores. If the backup was restored on them too, stop all but one, "
        "run `mosaik log reset URL --data-dir DIR` with the store's name or URL on those, and start them "
        "again. To go on with fewer hosts, set "
        "bootstrap_expect to their number on every member, and restart them.",
    ),
    "incompatible_release": (
        "critical",
        "This node has turned away {peers}, whose release of mosaik does not run beside its own.",
        "Do not force a recovery. Give the nodes the same release or consecutive ones, as "
        "docs/how-to/upgrade-mosaik.md says. If the nodes that were turned away are gone and held no data, "
        "restart this node.",
    ),
    "no_quorum": (
        "critical",
        "The group has no quorum: {available} of {voters} voters available, {needed} needed.",
        "Start the missing voters, or repair their stores or the network. If they are permanently "
        "lost, {last_resort}.",
    ),
    "majority_restarted": (
        "critical",
        "A majority of the in-memory voters has probably restarted under new identities, and lost the log.",
        "They may only be cut off, so check the other nodes and the network. If all nodes run and each "
        f"reports this, {START_OVER}. Until then, weak queries on a survivor can read its copy.",
    ),
    "no_leader": (
        "critical",
        "No leader with a quorum is known, although a majority of the voters is reachable.",
        "An election should end within seconds. If it does not, check the other members' status "
        "and the network between them.",
    ),
    "quorum_at_risk": (
        "warning",
        "One more failure loses the quorum: {available} of {voters} voters available.",
        "Restore or replace the missing voters before you stop another node.",
    ),
    "voters_dropped": (
        "warning",
        "The group has shrunk to {voters} of {expected} voters, because the leader removed voters that were "
        "absent.",
        "Start the missing nodes, or add new ones. They become voters by themselves. To keep the group this "
        "small, run `mosaik reconfigure max_voters={voters}`, or lower bootstrap_expect on every member.",
    ),
    "zone_holds_quorum": (
        "warning",
        "The zone {zone} has {count} of the {voters} votes, so its loss would stop the group.",
        "Run members that may vote in three zones, with a max_voters of at least 3. The leader moves "
        "the votes once all voters respond.",
    ),
    "catching_up": (
        "warning",
        "This node is catching up: {progress}.",
        "Wait. It serves requests once it has caught up.",
    ),
    "awaiting_vote": (
        "warning",
        "This node is due to become a voter, or to take a dead voter's place.",
        "Wait before you stop another node. To replace a dead voter before dead_voter_timeout, run "
        "`mosaik member remove`.",
    ),
    "quarantined": (
        "critical",
        "This node's store was rolled back to an earlier state, so the node is quarantined.",
        _RESET,
    ),
    "split_cluster": (
        "critical",
        "The group is split into clusters that hold different commands: {clusters}.",
        "They cannot be merged. Stop the clients, and choose the cluster to keep. Stop all nodes of the "
        "others, and run `mosaik log backup FILE` and `mosaik log reset URL` on each. Then list the "
        'chosen nodes under bootstrap, and start them again. See "Split cluster" in the runbook.',
    ),
    "stranded": (
        "critical",
        "This node holds the log of the cluster {own}, which has no leader, but the group now runs as the "
        "cluster {other}. It was probably deleted and created again, or restored, without this node.",
        "This log may be the only copy of its commands. If the other voters of its cluster are only down, "
        "start them. If they lost their stores, see `mosaik recover`. To discard this log instead, call "
        "`leave(end_cluster=True)` and join again, or stop the node and run "
        "`mosaik log reset STORE --data-dir DIRECTORY`.",
    ),
    "stranded_peer": (
        "warning",
        "The node {node} is no member, because it holds the log of another cluster, which has no leader. "
        "The group was probably deleted and created again, or restored, without that node.",
        "See that node's own status. It can join once it has left its old cluster, or its log was reset.",
    ),
    "cluster_lost": (
        "critical",
        "A majority of the in-memory voters restarted and lost the log, so writes are disabled.",
        "Save what you need from this node, then restart it to discard its copy.",
    ),
    "diverged": (
        "critical",
        "The state of {member} differs from this node's at index {index}.",
        "Find the cause, such as a StateMachine that is not deterministic. Then replace the members that "
        'differ from the majority; see "A member has diverged" in the runbook.',
    ),
}

MEANINGS: Final = {
    "not_bootstrapped": (
        "This node has no log. It has not found the other nodes or a leader, or it cannot list its backup or "
        "snapshot store to rule out an earlier cluster."
    ),
    "awaiting_members": (
        "A restored cluster refuses commands, because it has not yet had enough durable members, or its "
        "second voter. `/readyz` succeeds meanwhile. "
        'See "A restored cluster waits" in the runbook.'
    ),
    "no_quorum": "No majority of the voters is available.",
    "quorum_at_risk": "A voter is unavailable, and one more failure loses the quorum.",
    "voters_dropped": (
        "The leader has removed absent voters, and the group has fewer voters than both `bootstrap_expect` "
        "and `max_voters`. A voter that has left, or that you removed, does not count. `/readyz` succeeds "
        "meanwhile."
    ),
    "zone_holds_quorum": "The members are in several zones, and one zone has half of the votes or more.",
    "catching_up": "This node is replaying the log, or downloading or restoring a snapshot.",
    "awaiting_vote": (
        "This node is a new member that is due to become a voter, or to take a dead voter's place. "
        "`/readyz` fails meanwhile."
    ),
    "split_cluster": "This node and its connected peers belong to several clusters that hold commands.",
    "diverged": (
        "Another member's state differs from this node's state, or this node is fenced because its state "
        "differs from the majority's."
    ),
    "stranded": (
        "This node holds the log of a cluster without a leader, and the group runs as another cluster. "
        'See "A member is stranded" in the runbook.'
    ),
    "stranded_peer": "A connected node is stranded, and so cannot join this node's cluster.",
}


def safety_problems(running: RunningGroup, view: View) -> Iterator[Problem]:
    """Yield the signs that this node's log or state is not that of the other members."""
    if clusters := _describe_split(running):
        yield describe(TEXTS, "split_cluster", clusters=clusters)
    if view.quarantined:
        yield describe(TEXTS, "quarantined")
    if index := running.state.fenced.value:
        yield _fenced(index)
    if view.lost:
        yield describe(TEXTS, "cluster_lost")


def release_problems(running: RunningGroup, view: View) -> Iterator[Problem]:
    """Yield a problem if this node has refused a member that runs an incompatible release of mosaik.

    While this node knows no members, any refused peer counts. A third member may be connected to both, and
    the group then looks healthy until that member stops.
    """
    members = {member.replica.peer for member in view.configuration.members}
    if peers := [
        each.short for each in running.mesh.incompatible if each in members or not members
    ]:
        yield describe(TEXTS, "incompatible_release", peers=format_some(sorted(peers)))


def _describe_split(running: RunningGroup) -> str:
    core = running.port.core
    clusters = core.clusters_with_commands() if core is not None else {}
    names = [
        f"{short(cluster)} (on {format_some(sorted(map(short, peers)))})"
        for cluster, peers in sorted(clusters.items())
    ]
    return format_some(names) if len(names) > 1 else ""


def _fenced(index: int) -> Problem:
    found = describe(TEXTS, "diverged", member="a majority of the voters", index=index)
    return replace(
        found,
        message=f"{found.message} This node is fenced: it votes, but serves nothing.",
        remedy=f'Find the cause; see "A member has diverged" in the runbook. {_RESET}',
    )


def bootstrap_problem(running: RunningGroup, view: View) -> Problem:
    """Return the problem of a node that belongs to no cluster yet."""
    waiting = view.bootstrap_progress
    if waiting is None or not (waiting.lacks_nodes or _is_held_up(running, waiting)):
        return describe(TEXTS, "not_bootstrapped", progress="")
    wait = running.guard.describe_wait(waiting)
    found = describe(TEXTS, "not_bootstrapped", progress=f": {wait.reason}")
    return replace(found, remedy=wait.remedy)


def _is_held_up(running: RunningGroup, waiting: BootstrapProgress) -> bool:
    """Return True if starting other nodes is no remedy, because they have met or a store is in the way."""
    return bool(running.guard.unlisted) or (waiting.candidates > 1 and not waiting.may_join)


def restore_problems(view: View) -> Iterator[Problem]:
    """Yield a problem while a restored cluster has too few members or voters to accept commands."""
    if not view.configuration.lacks_members:
        return
    awaited, found = view.configuration.awaited_members, view.configuration.durable_members
    waiting = describe(TEXTS, "awaiting_members", awaited=awaited, found=found)
    if found >= awaited:
        waiting = replace(
            waiting,
            message="This cluster was restored, and refuses commands until a second member has caught up "
            "and votes.",
            remedy="Wait while the learners copy the data. If they make no progress, see their problems. To "
            "accept commands on one disk, set bootstrap_expect to 1 on the leader, and restart it.",
        )
    yield waiting


def size_problems(running: RunningGroup, view: View) -> Iterator[Problem]:
    """Yield a problem if the leader has dropped absent voters, and the group is smaller than intended."""
    # The settings in force have no `bootstrap_expect`.
    expected = min(running.config.consensus.bootstrap_expect or 1, running.settings.max_voters)
    voters = len(view.configuration.voters)
    if view.configuration.dropped_voters and voters < expected:
        yield describe(TEXTS, "voters_dropped", voters=voters, expected=expected)


def stranded_problems(running: RunningGroup, view: View) -> Iterator[Problem]:
    """Yield a problem if this node, or a peer of it, is left over from an earlier cluster of the group."""
    core = running.port.core
    if core is None:
        return
    if other := core.stranded_by():
        yield describe(TEXTS, "stranded", own=short(view.cluster_id), other=short(other))
    for peer in sorted(core.stranded_peers()):
        entry = running.mesh.statuses.entry(peer)
        yield describe(
            TEXTS, "stranded_peer", peer.hex(), node=entry.label if entry else short(peer)
        )


def zone_problems(report: GroupReport) -> Iterator[Problem]:
    """Yield a problem if one availability zone has so many voters that its loss would stop the group."""
    zones = sorted({member.zone for member in report.members if member.zone})
    votes = [member.zone for member in report.members if member.role == "voter"]
    if len(zones) > 1:
        zone = max(zones, key=votes.count)
        if 2 * (count := votes.count(zone)) >= len(votes):
            yield describe(TEXTS, "zone_holds_quorum", zone=zone, count=count, voters=len(votes))


def catch_up_progress(report: GroupReport) -> str:
    """Say how far this node has caught up."""
    for each in report.transfers:
        if each.direction == "download":
            return f"it has downloaded {each.transferred:,} of a snapshot's {each.size:,} bytes"
    if report.restoring:
        return "it is restoring a snapshot"
    return f"it has applied the log up to index {report.applied:,}"
