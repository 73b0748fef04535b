"""The status messages for the problems of a continuous backup. The `Shipper` decides which of them apply."""

from typing import Final

from mosaik.replica.lifecycle import RunningGroup
from mosaik.services.backup.service import shipper_of

#: The part of `CATALOG` that is about the backup. The group serves as usual through all of them.
BACKUP_PROBLEMS: Final = {
    "backup_lagging": (
        "warning",
        "The backup lacks the commands of the last {seconds:,.0f} s.",
        "Check the leader's log and its link to the backup. Until it has caught up, the members keep "
        "those entries, up to [backup] hold and as far as their disks have room.",
    ),
    "backup_failing": (
        "warning",
        "This node cannot {action} the backup, because of {error}.",
        "The node retries, and its log has the error. Mount or create the directory, or check [backup] url, "
        "the credentials and the free space. `mosaik storage check` tests an S3 server and its listings.",
    ),
    "backup_gap": (
        "warning",
        "The backup cannot restore the indices {first:,} to {last:,}. Later ones are not affected.",
        "The log was pruned before it was shipped, or objects were deleted. To outlast a longer outage, "
        "raise [backup] hold or enlarge the volume. Check that a share is mounted, and that no lifecycle "
        "rule deletes current objects. Each member reports this for a day.",
    ),
    "backup_forked": (
        "critical",
        "This node has stopped its backup, which has another entry than its log at index {index:,}.",
        "If the disks were rolled back, the backup has acknowledged commands that the group lacks: keep "
        "it, or restore it. If a copy of this cluster ships to the same URL, stop the copy. Then give "
        "the cluster that you keep a new [backup] url.",
    ),
    "backup_corrupt": (
        "warning",
        "Objects of the backup have failed their verification: {count:,}. One is {name}.",
        "The node ships a new base. Check the store, delete those objects, and run `mosaik drill`.",
    ),
    "backup_keys_differ": (
        "warning",
        "Another member ships the backup with another encryption key, or with none.",
        "Give all members the same encryption_key_file. Until then, each key has its own copy of the backup.",
    ),
    "backup_shared": (
        "warning",
        "Another running cluster of this group, {cluster}, ships to the same backup.",
        "If one of the two is a copy for a test, remove [backup] from its file, and delete the objects "
        "with its id in their names. Otherwise stop one, because both accept writes.",
    ),
    "backup_unencrypted": (
        "warning",
        "This node ships no backup, because it has no encryption key and the backup is encrypted.",
        "Set [storage] encryption_key_file. If the group is no longer encrypted, set another [backup] url.",
    ),
    "backup_split": (
        "warning",
        "This node does not see the backup that the member {member} ships to, so each has its own.",
        "Give all members one [backup] url, and mount the same share on every host. Delete the stray "
        "copy, which no purge reaches afterwards. The problem ends soon after the next command.",
    ),
    "member_backup_problem": (
        "warning",
        "The member {member} reports a problem of the backup: {problems}.",
        "See that member's own status and log.",
    ),
}

BACKUP_MEANINGS: Final = {
    "backup_lagging": (
        "The continuous backup lacks an entry that is more than five minutes old. If you lost every "
        "member, you would lose the commands that the backup lacks."
    ),
    "backup_failing": (
        "Two attempts in a row to list, write or maintain the backup have failed, or a call has not "
        "returned for 20 seconds. A listing also fails if it ends early or its end has moved back, because "
        "the server hides the newest objects or they were deleted. The members then delete no objects, and "
        "upload deleted entries again."
    ),
    "backup_gap": (
        "Some states before the newest restorable state cannot be restored. Nothing closes the gap."
    ),
    "backup_forked": (
        "The entries in the backup differ from those in this node's log, as after a disk was cloned or "
        "rolled back. The node has stopped uploading and deleting objects."
    ),
    "backup_corrupt": (
        "An object of the backup has failed its verification on this node. The message names the object."
    ),
    "backup_keys_differ": (
        "Within the last ten minutes, another member has uploaded to the backup with a different "
        "encryption key."
    ),
    "backup_shared": (
        "Within the last ten minutes, another cluster of the same group has uploaded to the same URL. "
        "Neither touches the other's objects, but a restore has to choose one cluster."
    ),
    "backup_split": (
        "The leader's uploads do not appear in the backup that this node sees, so the members write "
        "separate backups."
    ),
    "member_backup_problem": "Another member reports a problem of the backup, and this node does not.",
}


def backup_problems(running: RunningGroup) -> dict[str, dict[str, object]]:
    """Return this member's backup problems: for each problem's code, the values for its message."""
    shipper = shipper_of(running)
    return shipper.problems() if shipper is not None else {}
