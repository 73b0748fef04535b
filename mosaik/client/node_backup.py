"""A backup of all groups of a running node, for ``mosaik backup --all-groups``.

Each key opens only its own groups, and a member may encrypt what it sends. So the backup is a directory with
one file for each group. Like a file, it appears complete or not at all.
"""

import shutil
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from mosaik._system.syncs import sync_directory
from mosaik._util.loops import run_in_thread
from mosaik.client.operator import Operator, find_groups
from mosaik.client.settings import Settings
from mosaik.errors import StorageUnavailable
from mosaik.primitives.ids import Digest
from mosaik.storage.backup.file import backup_path


async def back_up_groups(
    keys: Sequence[Settings],
    target: str,
    member: str | None,
    *,
    history: bool,
    on_progress: Callable[[int], None],
) -> tuple[str, int]:
    """Like `Operator.backup`, for every group with one of these keys."""
    groups: dict[Digest, Settings] = {}
    for settings in keys:
        async with Operator(**settings) as operator:
            groups |= dict.fromkeys(await find_groups(operator, member), settings)
    path = await run_in_thread(backup_path, target, min(groups))
    draft, size = path.with_name(f"{path.name}.part"), 0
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
            await run_in_thread(draft.rename, path)
        except BaseException:  # also clean up after a cancellation
            await run_in_thread(partial(shutil.rmtree, draft, ignore_errors=True))
            raise
        await run_in_thread(sync_directory, path.parent)
    except OSError as error:
        raise StorageUnavailable(f"{path} cannot be written: {error}") from error
    return str(path), size


def _begin(draft: Path, path: Path) -> None:
    for each in (path, draft):
        if each.exists():
            raise StorageUnavailable(f"{each} exists already; remove it, or choose another name")
    draft.mkdir(mode=0o700)
