"""Everything that a restore does before it writes: fetch, verify, select the groups and find the point."""

import os
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from mosaik.admin.backup_set import check_backups
from mosaik.admin.fetch import Selection, fetch_backups, is_url
from mosaik.admin.progress import ProgressTracker, no_progress
from mosaik.admin.restore import select_new_clusters
from mosaik.admin.rewind import Rewind, RewindReport, plan_rewinds, report_whole
from mosaik.errors import ConfigError
from mosaik.storage.backup.format import BackupContents
from mosaik.storage.backup.point import Moment, Point


class RestorePlan(NamedTuple):
    """The arguments of `restore_store`."""

    files: Mapping[bytes, Path]
    contents: BackupContents
    new_clusters: list[bytes]
    rewinds: list[Rewind]

    @property
    def points(self) -> dict[bytes, Moment]:
        """The last entry of the backup that each group keeps."""
        return {**self.contents.ends, **{each.group: each.point for each in self.rewinds}}

    def reports(self) -> list[RewindReport]:
        """Return the point of each group: first those with a rewind, then the others. Reads the files."""
        rewound = {each.group for each in self.rewinds}
        whole = [log for log in self.contents.logs if log.identity.group not in rewound]
        return [
            *(each.report for each in self.rewinds),
            *(
                report_whole(self.files[it.identity.group], it, self.contents.header)
                for it in whole
            ),
        ]


@contextmanager
def plan_restore(
    sources: Sequence[str | os.PathLike[str]],
    *,
    new_cluster: bool = False,
    until: Point | None = None,
    groups: Sequence[str] = (),
    all_groups: bool = False,
    clusters: Sequence[str] = (),
    to_end: bool = True,
    progress: ProgressTracker = no_progress,
) -> Generator[RestorePlan]:
    """Plan the restore of backup files, or of the continuous backup at one URL, with the keys in use.

    The files that are fetched from a URL last as long as the block. ``groups`` and ``clusters`` are
    prefixes of hex ids. Of a URL, only ``groups`` are restored; of files, the others join their existing
    clusters. Without ``to_end``, the revocations after ``until`` are not fetched.
    """
    url = next((str(each) for each in sources if is_url(each)), None)
    if url is not None and len(sources) > 1:
        raise ConfigError("restore either one URL or backup files; a store's URL comes last")
    if clusters and url is None:
        raise ConfigError("--cluster applies to a URL; a backup file is of one cluster")
    if groups and not new_cluster and url is None:
        raise ConfigError("--group requires --new-cluster")
    if all_groups and not new_cluster:
        raise ConfigError("--all-groups requires --new-cluster")
    if until is not None and not new_cluster:
        raise ConfigError(
            "--until requires --new-cluster; a replica of the existing cluster would fetch the later "
            "entries again"
        )
    with TemporaryDirectory(prefix="mosaik-") if url else nullcontext("") as directory:
        paths, end_ms = [Path(each) for each in sources], dict[Path, int]()
        if url is not None:
            is_single = isinstance(until, int) or (new_cluster and not groups and not all_groups)
            selection = Selection(until, groups, clusters, is_single, to_end)
            end_ms = dict(fetch_backups(url, Path(directory), selection, progress))
            paths = [*end_ms]
        with progress("checking the backup", None) as advance:
            files, contents = check_backups(paths, advance)
        chosen = select_new_clusters(contents, groups, all_groups=all_groups) if new_cluster else []
        rewinds = [
            # Log time must not go back, even if a gap hides the end of the log.
            each._replace(time_ms=max(each.time_ms, end_ms.get(files[each.group], 0)))
            for each in plan_rewinds(files, contents, chosen, until, progress)
        ]
        yield RestorePlan(files, contents, chosen, rewinds)
