"""A backup of all groups of a running node, for ``mosaik backup --all-groups``.

Each key opens only its own groups, and a member may encrypt what it sends. So the backup is a directory with
one file for each group. Like a file, it appears complete or not at all.
"""

import shutil
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from mosaik._system.drafts import draft_of, remove_abandoned
from mosaik._system.fs import exists, is_dir
from mosaik._system.syncs import sync_output_directory
from mosaik._util.loops import run_in_thread
from mosaik.client.operator import Operator, find_groups
from mosaik.client.settings import Settings
from mosaik.errors import StorageMismatch, StorageUnavailable
from mosaik.primitives.ids import FAMILY_SIZE, Digest
from mosaik.storage.backup.checked import check_backup
from mosaik.storage.backup.file import backup_path
from mosaik.storage.backup.format import is_encrypted
from mosaik.storage.backup.point import Moment


async def back_up_groups(
    keys: Sequence[Settings],
    target: str,
    member: str | None,
    *,
    history: bool,
    on_progress: Callable[[int], None],
) -> tuple[str, int]:
    """Back up every group that has one of these keys into a new directory, with one file for each group.

    Returns the directory's path and the total bytes. The other arguments are those of `Operator.backup`.
    """
    groups: dict[Digest, Settings] = {}
    for settings in keys:
        async with Operator(**settings) as operator:
            groups |= dict.fromkeys(await find_groups(operator, member), settings)
    path = await run_in_thread(backup_path, target, min(groups))
    draft, size = draft_of(path), 0
    try:
        await run_in_thread(_begin, draft, path)
        try:
            for group, settings in groups.items():
                file = draft / f"{group.hex()}.backup"
                async with Operator(**settings, group=group) as operator:
                    _, written = await operator.backup(
                        file, member, history=history, on_progress=on_progress
                    )
                size += written
            await run_in_thread(_publish, draft, path)
        except BaseException:  # also clean up after a cancellation
            await run_in_thread(partial(shutil.rmtree, draft, ignore_errors=True))
            raise
    except OSError as error:
        raise StorageUnavailable(f"{path} cannot be written: {error}") from error
    return str(path), size


class BackupSummary(NamedTuple):
    """The last entry of each group in a backup, and the groups of the backed-up node that it leaves out."""

    points: dict[bytes, Moment]
    omitted: list[bytes]


def summarize(backup: Path, report: Callable[[int], None]) -> BackupSummary | None:
    """Verify a backup file, or a directory of backup files, and return a summary of its contents.

    Returns None if the backup is encrypted with a key that this process does not have.
    """
    files = sorted(backup.iterdir()) if is_dir(backup) else [backup]
    try:
        parts = [check_backup(file, report) for file in files]
    except StorageMismatch:
        if is_encrypted(files[0]):
            return None
        raise
    points = {group: end for each in parts for group, end in each.ends.items()}
    families = {group[-FAMILY_SIZE:] for group in points}
    omitted = [each for each in parts[0].header.groups if each[-FAMILY_SIZE:] not in families]
    return BackupSummary(points, omitted)


def _begin(draft: Path, path: Path) -> None:
    if exists(path):
        raise StorageUnavailable(f"{path} exists already; remove it, or choose another name")
    draft.mkdir(mode=0o700)
    remove_abandoned(draft)


def _publish(draft: Path, path: Path) -> None:
    draft.rename(path)
    try:
        sync_output_directory(path.parent)
    except OSError:
        path.rename(draft)  # The caller removes it, since a failed backup leaves nothing.
        raise
