"""What a member reports about its continuous backup: in the status, and after a purge of deleted data."""

import time
from typing import Final

import msgspec

#: The problems with which a purge does not advance in the backup.
BLOCKING_PURGE: Final = frozenset(
    {"backup_failing", "backup_lagging", "backup_forked", "backup_unencrypted", "backup_split"}
)


class RestorableRange(msgspec.Struct, frozen=True, kw_only=True):
    """A range of the log without gaps. The backup can restore the state at any index in it.

    Attributes:
        first_index: The first index that can be restored.
        first_time: The timestamp of the entry at ``first_index``, in seconds since 1970. It is 0 at the
            beginning of the log.
        last_index: The last index that can be restored.
        last_time: The timestamp of the entry at ``last_index``, in seconds since 1970.
    """

    first_index: int
    first_time: float
    last_index: int
    last_time: float


class BackupReport(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a group's continuous backup.

    A follower learns this state by listing the backup, so its report may be up to a minute old.

    Attributes:
        url: The backup's URL, without secrets.
        retention: Seconds for which earlier states stay restorable.
        is_listed: False until this node has listed the backup. Nothing is known of it before.
        recovery_index: The index of the recovery point, which is the newest state that can be restored.
            None if there is none.
        recovery_time: The timestamp of the entry at ``recovery_index``, in seconds since 1970, or None.
        lag: The age in seconds of the oldest applied entry that the backup lacks, or 0. Before the
            first listing, the time for which this node has tried.
        ranges: The newest 100 ranges that can be restored, oldest first. Gaps separate them.
        other_clusters: The ids, in hex, of up to 100 other clusters of this group, as from before a restore,
            that have objects at the URL. Those are never deleted.
        other_groups: Up to 100 other ids, in hex, under which this group has objects there, as from before a
            rebind, which changes a group's id. Those are never deleted either.
    """

    url: str
    retention: float
    is_listed: bool
    recovery_index: int | None
    recovery_time: float | None
    lag: float
    ranges: tuple[RestorableRange, ...]
    other_clusters: tuple[str, ...]
    other_groups: tuple[str, ...]


class BackupPurgeReport(msgspec.Struct, frozen=True, kw_only=True):
    """How far a purge, which erases deleted data from all files, has come in a group's continuous backup.

    Attributes:
        url: The backup's URL, without secrets.
        state: ``"done"`` if it holds nothing of this cluster and group id from before the purge,
            ``"retained"`` while such data stays until its retention ends, ``"working"`` while it is being
            deleted, or ``"failed"`` while the backup has a problem. The members go on by themselves.
        erased_at: If it is retained: when the last erased value leaves the backup, in seconds since 1970.
        error: If it has failed: the codes of the problems, which the status explains, or why a member
            cannot confirm the deletion.
        other_chains: The name prefixes of the objects that the group has under another cluster id or group
            id, as from before a restore or a rebind; at most 100. They may hold the erased values, and mosaik
            never deletes them, because they may belong to a copy that still runs.
    """

    url: str
    state: str
    erased_at: float | None = None
    error: str = ""
    other_chains: tuple[str, ...] = ()


def format_utc(seconds: float) -> str:
    """Format seconds since 1970 as a UTC time, in the form that the option ``--until`` accepts."""
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(seconds))
