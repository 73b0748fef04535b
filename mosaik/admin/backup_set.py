"""The backup files that one restore reads, as if they were one."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from mosaik.admin.progress import ProgressCallback, ignore_progress
from mosaik.admin.restore import warn_if_unencrypted
from mosaik.encoding.digest import short
from mosaik.errors import ConfigError
from mosaik.primitives.ids import FAMILY_SIZE
from mosaik.storage.backup.clock_offset import largest_offset
from mosaik.storage.backup.format import BackupContents, check_backup


class BackupSet(NamedTuple):
    """The file that holds each group's log, and what all files hold. The node is that of the first."""

    files: Mapping[bytes, Path]
    contents: BackupContents


def check_backups(paths: Sequence[Path], report: ProgressCallback = ignore_progress) -> BackupSet:
    """Read and verify backups of different groups. A directory stands for its ``*.backup`` files."""
    if not paths:
        raise ConfigError("there is nothing to restore; name at least one backup")
    parts: list[BackupContents] = []
    by_family: dict[bytes, Path] = {}
    files: dict[bytes, Path] = {}
    for path in [file for each in paths for file in _files_in(each)]:
        parts.append(contents := check_backup(path, report))
        warn_if_unencrypted(path)
        groups = [header.identity.group for header in contents.logs]
        for group in groups:
            if other := by_family.get(group[-FAMILY_SIZE:]):
                raise ConfigError(
                    f"both {other} and {path} hold group {short(group)}; name one backup of each group"
                )
        by_family |= {group[-FAMILY_SIZE:]: path for group in groups}
        files |= dict.fromkeys(groups, path)
    header = replace(
        parts[0].header,
        made_ms=min(each.header.made_ms for each in parts),
        clock_offset_ms=largest_offset(each.clock_offset_ms for each in parts),
        hot=all(each.header.hot for each in parts),
        groups=tuple(sorted({group for each in parts for group in each.header.groups})),
    )
    logs = tuple(log for each in parts for log in each.logs)
    ends = {group: end for each in parts for group, end in each.ends.items()}
    return BackupSet(files, BackupContents(header, logs, sum(each.size for each in parts), ends))


def _files_in(path: Path) -> list[Path]:
    files = sorted(path.glob("*.backup")) if path.is_dir() else [path]
    if not files:
        raise ConfigError(
            f"{path} holds no *.backup file; name the backups themselves, or a continuous backup as "
            f"{path.absolute().as_uri()}"
        )
    return files
