"""How far a purge, which erases deleted data from all files, has come in each member's continuous backup.

One URL may lead to another directory on each host. So one member's listing proves nothing about the others,
and a purge that includes the backups is done only once each member has said so of its own.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from mosaik.consensus import View
from mosaik.encoding.digest import short
from mosaik.protocol.reports.backup import BLOCKING_PURGE, BackupPurgeReport
from mosaik.replica.lifecycle import RunningGroup
from mosaik.services.backup.problems import backup_problems
from mosaik.services.backup.service import shipper_of
from mosaik.services.purge.member import purger_of


async def report_backup(
    running: RunningGroup, view: View, finished: Iterable[bytes]
) -> BackupPurgeReport | None:
    """Report how far the latest purge has come in the backup, or return None if there is nothing to report.

    ``finished`` are the members that have erased their own files. If the purge includes the backups, each of
    them must also confirm that for the backup that it sees.
    """
    state, shipper = purger_of(running).state, shipper_of(running)
    if not state.index:
        return None
    own = None if shipper is None else await shipper.report_purge(_known_problems(running, view))
    if state.backups_index != state.index or (own is not None and own.state != "done"):
        return own
    pending = [each for each in finished if not _has_erased(running, each, state.index)]
    if not pending:
        return own
    errors = [f"{short(each)} {why}" for each in pending if (why := _why_stuck(running, each))]
    return replace(
        own or BackupPurgeReport(url="the other members' [backup] url", state="done"),
        state="failed" if errors else "working",
        error="; ".join(errors),
    )


def _known_problems(running: RunningGroup, view: View) -> tuple[str, ...]:
    """Return the codes of this member's and the leader's problems, since either can hold up the purge."""
    own = backup_problems(running)
    reply = running.mesh.statuses.recent(view.leader.peer) if view.leader is not None else None
    return (*own, *(reply.all_problems if reply is not None else ()))


def _has_erased(running: RunningGroup, peer: bytes, index: int) -> bool:
    if peer == running.node.peer:
        return True
    reply = running.mesh.statuses.recent(peer)
    return reply is not None and reply.backup is not None and reply.backup.erased_index >= index


def _why_stuck(running: RunningGroup, peer: bytes) -> str:
    """Return why a member cannot confirm the deletion of backups, or an empty string if it still may."""
    if not purger_of(running).is_present(peer):
        return "is unavailable, and cannot confirm the deletion"
    if (reply := running.mesh.statuses.recent(peer)) is None:
        return ""
    codes = sorted(BLOCKING_PURGE.intersection(reply.all_problems))
    return f"reports {', '.join(codes)}" if codes else ""
