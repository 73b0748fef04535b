"""Beginning a purge, and reporting how far the members have come."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec
from msgspec.structs import replace

from mosaik.consensus import View
from mosaik.errors import ConfigError, Offline, OutcomeUnknown, QueryOffline
from mosaik.groups.runtime.backup_reports import BackupPurgeReport
from mosaik.groups.runtime.lifecycle import RunningGroup
from mosaik.groups.runtime.machine.purge_record import Begin
from mosaik.groups.runtime.machine.sweep_reports import describe_sweep
from mosaik.groups.runtime.purge.member import POLL, limit_texts
from mosaik.groups.runtime.snapshots.store_choice import why_no_snapshots
from mosaik.groups.runtime.state import FENCED
from mosaik.groups.runtime.timers import catch_up, list_sweeps
from mosaik.primitives.membership import Replica

#: The number of reports for which a caller waits for absent members, who may only be reopening their stores.
_PATIENCE: Final = 15
_OUT_OF_REACH: Final = (
    "backup files and exports, and the copies applied-*.backup and *.rescued",
    "the disks of former members, and stores left behind by `mosaik log copy`",
    "text logs and traces",
    "a database server's own files, versions in an object store, and a plugin's free space",
    "the arguments and errors of tasks and timers that still exist",
    "free blocks and snapshots of the file system, and the memory of running processes",
)


class MemberPurgeReport(msgspec.Struct, frozen=True, kw_only=True):
    """One member's part of a purge.

    Attributes:
        peer: Its peer id in hex.
        name: Its name, or an empty string.
        state: ``"done"``, ``"working"``, ``"waiting"`` for its turn, ``"unavailable"``, ``"removed"`` or
            ``"failed"``. A member in one of the last three goes on by itself once it can.
        error: Why it has failed, or an empty string.
        remains: The places that it found and did not erase, in words.
    """

    peer: str
    name: str
    state: str
    error: str = ""
    remains: tuple[str, ...] = ()


class PurgeReport(msgspec.Struct, frozen=True, kw_only=True):
    """The progress of a group's latest purge.

    Attributes:
        index: The log index at which it began, or 0 if the group has never been purged.
        members: The current members, and those that were removed before they were done.
        outstanding: The peer ids of those that are not done, in hex.
        remains: What else may hold deleted values, in words.
        has_quorum: False if too few voters are available for the purge to go on.
        pauses_commands: True if some voter is needed for a majority, so that commands wait for its rewrite.
        backup: The progress in the continuous backup, or None if the member that reports has none.
    """

    index: int
    members: tuple[MemberPurgeReport, ...]
    outstanding: tuple[str, ...]
    remains: tuple[str, ...]
    has_quorum: bool
    pauses_commands: bool
    backup: BackupPurgeReport | None = None


def _require_snapshots(running: RunningGroup) -> None:
    lacks_store = running.view is not None and running.snapshots.inventory is None
    if lacks_store or not running.machine.supports_snapshots:
        raise ConfigError(
            f"a purge replaces the log with snapshots, but {why_no_snapshots(running.machine)}"
        )


async def begin_purge(running: RunningGroup, *, backups: bool = False) -> int:
    """Log the beginning of a purge, and return its index."""
    _require_snapshots(running)
    if backups and running.shipper is None:
        raise ConfigError(
            "the purge has not begun: this member has no [backup] url whose objects it could delete; "
            "purge without that option"
        )
    try:
        await catch_up(running)
    except QueryOffline as error:
        raise Offline(f"the purge has not begun: {error}") from error
    held = {"deletion": "retired values", "backfill": "the keys of deleted rows"}
    remains = [
        f"{held[each.kind]}, because {describe_sweep(each)} had not ended; purge again after it"
        for each in list_sweeps(running)
        if each.kind in held
    ]
    configuration = running.state.configuration.value
    remains += [
        f"the files of {entry.label}, which was no member when the purge began"
        for entry in running.mesh.statuses.last_entries()
        if configuration.of_peer(entry.peer) is None
    ]
    members = tuple(each.replica for each in configuration.members)
    step = Begin(limit_texts(remains), members, bool(backups))
    return int(await running.requests.log_purge_step(step))


async def report_purge(running: RunningGroup) -> PurgeReport:
    """Report the purge as far as this member has applied it. That needs no quorum."""
    _require_snapshots(running)
    await running.mesh.statuses.refresh()
    if running.has_ended:
        raise running.terminated()
    if running.state.fenced.value:
        raise Offline(FENCED)
    purger, view = running.purger, running.view or running.state.last_view
    if view is None or not view.configuration.members:
        raise Offline("this node has not joined the group yet; try again shortly")
    configuration = view.configuration
    members = tuple(_report_member(running, each.replica) for each in configuration.members)
    members += tuple(
        replace(_report_member(running, each), state="removed")
        for each in purger.record.unfinished
        if configuration.of_peer(each.peer) is None
    )
    backup, foreign = None, list[str]()
    if (shipper := running.shipper) is not None and purger.record.index:
        backup = await shipper.report_purge(_backup_problems(running, view))
        foreign = [
            f"the backup of cluster {each[:10]} in {shipper.url}, which this cluster does not own"
            for each in shipper.report().other_clusters
        ]
        foreign += [
            f"the backup of group {each[:10]} in {shipper.url}, as from before a rebind"
            for each in shipper.report().other_groups
        ]
    return PurgeReport(
        index=purger.record.index,
        members=members,
        outstanding=tuple(each.peer for each in members if each.state != "done"),
        remains=(*purger.record.remains, *foreign, *_OUT_OF_REACH),
        has_quorum=purger.has_majority(configuration),
        pauses_commands=not all(
            purger.has_majority(configuration, each.peer) for each in configuration.voters
        ),
        backup=backup,
    )


def _backup_problems(running: RunningGroup, view: View) -> tuple[str, ...]:
    """Return the codes of this member's and the leader's problems. Either can hide the progress."""
    own = running.shipper.problems() if running.shipper is not None else {}
    reply = running.mesh.statuses.recent(view.leader.peer) if view.leader is not None else None
    return (*own, *(reply.problems if reply is not None else ()))


def _report_member(running: RunningGroup, replica: Replica) -> MemberPurgeReport:
    peer, record = replica.peer, running.purger.record
    is_own = peer == running.node.peer
    entry = running.node.entry().entry if is_own else running.mesh.statuses.entry(peer)
    outcome = None if record.holder == replica else record.outcome_of(replica)
    if outcome is not None:
        state = "failed" if outcome.error else "done"
    elif not running.purger.is_present(peer):
        state = "unavailable"
    else:
        state = "working" if record.holder == replica else "waiting"
    return MemberPurgeReport(
        peer=peer.hex(),
        name=entry.name if entry else "",
        state=state,
        error=outcome.error if outcome else "",
        remains=outcome.remains if outcome else (),
    )


async def follow_purge(index: int, ask: Callable[[], Awaitable[PurgeReport]]) -> PurgeReport:
    """Ask for reports until no member can do more for the purge at ``index``, and return the last one."""
    idle = 0
    while True:
        report = await ask()
        states = {each.state for each in report.members}
        if report.backup is not None and report.backup.state == "working" and "done" in states:
            states.add("working")
        is_current = report.index >= index
        if is_current and states <= {"done", "failed"}:
            return report
        if report.has_quorum and (not is_current or states & {"working", "waiting"}):
            idle = 0
        elif (idle := idle + 1) > _PATIENCE:
            if is_current:
                return report
            raise unconfirmed_purge("the group has lost its quorum")
        await asyncio.sleep(2 * POLL)


def unconfirmed_purge(reason: object) -> OutcomeUnknown:
    """Return the error for a purge that has begun, and whose progress is unknown."""
    return OutcomeUnknown(
        f"the purge has begun, but cannot be followed: {reason}. The members go on by themselves; "
        "check `mosaik purge --status`"
    )
