"""Choose the copy of a group's log that has everything acknowledged.

Theory of operation
-------------------
The choice is an election among the backups (thesis §3.6.1). The most up-to-date log is the candidate, and it
needs the backups of a majority of the voters in its newest configuration. No voter that was backed up has a
newer log, so each would vote for it, and an elected leader has every committed entry. That holds only if
those members stay stopped, so the backup of a running member is no vote.

Nor is the backup of a member that has run again since. The files cannot rule that out, but two signs
often show it: another member saw it acknowledge more, or has an entry that is newer than the backup.

A backup does not say which of its last entries were committed. They all take effect in the new cluster, as
they would under a new leader. Their callers were never told that they had failed.

The log of a group in memory ends with its processes. The backup of one running member has all that was
committed when it began, and has to suffice.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from mosaik.admin.convert.old_formats import OldLogHeader
from mosaik.admin.force_new.plan import choose_newest
from mosaik.admin.force_new.survey import (
    ReplicaId,
    SurveyedLog,
    SurvivingStore,
    mark_stale,
    problem_of,
    replica_ids,
)
from mosaik.encoding.digest import short
from mosaik.errors import ConfigError
from mosaik.primitives.membership import Configuration
from mosaik.storage.backup.point import Moment, format_time


class LogCopy(NamedTuple):
    """One member's log in a backup.

    Attributes:
        is_hot: Whether the member was running.
        made_ms: The Unix time of the backup, by the member's clock.
        configuration: The log's newest one.
        end: The index and the log time of its last entry.
    """

    path: Path
    is_hot: bool
    made_ms: int
    header: OldLogHeader
    configuration: Configuration
    end: Moment


def choose_copy(copies: Sequence[LogCopy]) -> LogCopy:
    """Return the most up-to-date copy of a log. Raise `ConfigError` if it may lack acknowledged entries."""
    name = f"group {short(copies[0].header.identity.group)}"
    # Among equal logs the first is chosen, and a newer snapshot leaves less that could be refused.
    copies = sorted(copies, key=_snapshot_index, reverse=True)
    logs = mark_stale([*map(_surveyed, copies)])
    eligible = [each for each in logs if not each.record.problem]
    if len(clusters := {each.cluster_id for each in eligible}) > 1:
        raise ConfigError(
            f"{name}: these are backups of {len(clusters)} clusters, which hold different commands; "
            "name only those of the cluster that ran last"
        )
    counted: set[ReplicaId] = set()
    ignored = ""
    for copy, log in zip(copies, logs, strict=True):
        running = "its member was running" if copy.is_hot else ""
        if reason := log.record.problem or running or log.record.stale or _outdated(copy, copies):
            ignored += f". {copy.path} does not count, because {reason}"
        else:
            counted.add(log.record.id)
    remedy = "Stop all members, and then back them up with `mosaik log backup` of mosaik 0.12.0"
    if not eligible:
        raise ConfigError(f"{name}: no backup has a usable log{ignored}. {remedy}")
    best = copies[logs.index(choose_newest(eligible))]
    is_running = any(it.is_hot and not problem_of(it.header) for it in copies)
    if is_running and not best.configuration.durable:
        return best
    voters = replica_ids(best.configuration.voters)
    if len(voters & counted) <= len(voters) // 2:
        missing = ", ".join(sorted(peer[:10] for peer, _, _ in voters - counted))
        raise ConfigError(
            f"{name}: the backups are of {len(voters & counted)} of {len(voters)} voters, so they may "
            f"lack acknowledged commands{ignored}. {remedy}; these are missing: {missing}. If a "
            "majority is lost for good, first recover the group under 0.12.0 with `mosaik recover`"
        )
    return best


def _outdated(copy: LogCopy, copies: Sequence[LogCopy]) -> str:
    """Describe an entry that was written after a backup was made, or return ""."""
    for other in copies:
        # Log time never decreases. Once a wrong clock has moved it into the future, it proves nothing.
        if copy.made_ms < other.end.time_ms <= other.made_ms:
            return (
                f"by its host's clock it is older than the entry of {format_time(other.end.time)} "
                f"in {other.path}"
            )
    return ""


def _snapshot_index(copy: LogCopy) -> int:
    return 0 if copy.header.snapshot is None else copy.header.snapshot.last_included.index


def _surveyed(copy: LogCopy) -> SurveyedLog:
    header, hard_state = copy.header, copy.header.hard_state
    record = SurvivingStore(
        url=str(copy.path),
        peer=header.identity.peer.hex(),
        store=hard_state.store.hex(),
        incarnation=hard_state.incarnation,
        term=hard_state.term,
        last_term=header.last_id.term,
        last_index=header.last_id.index,
        problem=problem_of(header),
    )
    group, cluster_id = header.identity.group, hard_state.cluster_id
    return SurveyedLog(record, group, cluster_id, acked_positions=hard_state.acked_positions)
