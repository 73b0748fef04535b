"""``mosaik log restore``: create a store from a backup."""

from __future__ import annotations

from collections.abc import Iterator
from os import PathLike
from pathlib import Path
from typing import Final

import click

from mosaik.admin.backup import local_backup
from mosaik.admin.restore import RestoreResult, restore_store, select_new_clusters
from mosaik.cli.options import (
    data_dir_option,
    group_access_option,
    json_option,
    snapshots_option,
    yes_option,
)
from mosaik.cli.output import confirm, print_json, print_lines, print_warning, progress_bar
from mosaik.errors import ConfigError
from mosaik.primitives.ids import short
from mosaik.storage.backup import check_backup
from mosaik.storage.offline import require_file_owner
from mosaik.transport.identity import KEY_NAME

_NEW_CLUSTER_WARNING: Final = (
    "This node will be the only voter. Do this only after permanent quorum loss:",
    "acknowledged writes that are not in this backup will be lost. Surviving members",
    "belong to the old cluster; run `mosaik log reset` on them to join the new one.",
)


class _FileOrURL(click.Path):
    """A path that is checked as usual, or a URL."""

    def convert(
        self, value: str | PathLike[str], param: click.Parameter | None, ctx: click.Context | None
    ) -> str | bytes | PathLike[str]:
        return value if "://" in str(value) else super().convert(value, param, ctx)


@click.command()
@click.argument("file", type=_FileOrURL(exists=True, dir_okay=False))
@click.argument("url")
@data_dir_option
@snapshots_option
@click.option(
    "--new-cluster",
    is_flag=True,
    help="Force a new cluster with this node as the only voter, after permanent quorum loss.",
)
@click.option(
    "--group",
    "groups",
    metavar="ID",
    multiple=True,
    help="The group for --new-cluster, if the backup holds several; repeatable.",
)
@yes_option
@group_access_option
@json_option
def restore(
    file: str,
    url: str,
    data_dir: Path | None,
    snapshots: str | None,
    new_cluster: bool,
    groups: tuple[str, ...],
    yes: bool,
    allow_group_access: bool,
    as_json: bool,
) -> None:
    """Create a store at URL from the backup in FILE, which can be a URL such as s3://bucket/app.backup.

    The store belongs to the node whose key is in --data-dir, or else to the node that was backed up. It
    joins its groups as a new replica, and votes only after the leader has promoted it.
    """
    require_file_owner(url, data_dir=data_dir)  # fail before reading the backup and prompting
    path = click.get_current_context().with_resource(local_backup(file, progress_bar))
    with progress_bar("checking the backup", None) as advance:
        contents = check_backup(path, advance)
    original_peer = contents.header.peer
    if groups and not new_cluster:
        raise ConfigError("--group requires --new-cluster")
    new_clusters = select_new_clusters(contents, groups) if new_cluster else []
    if data_dir is not None and not (data_dir / KEY_NAME).exists():
        print_warning(
            f"{data_dir} has no node key, so the store will belong to a new node; the backup is of node "
            f"{short(original_peer)}"
        )
    if new_clusters and not yes:
        affected = [f"Forcing a new cluster for group {short(group)}." for group in new_clusters]
        confirm([*affected, *_NEW_CLUSTER_WARNING], "new")
    result = restore_store(
        path,
        contents,
        url,
        data_dir=data_dir,
        snapshots=snapshots,
        new_clusters=new_clusters,
        allow_group_access=allow_group_access,
        progress=progress_bar,
        warn=print_warning,
    )
    if as_json:
        print_json(_as_json(result))
    else:
        print_lines(_lines(result, original_peer))


def _lines(result: RestoreResult, original_peer: bytes) -> Iterator[str]:
    origin = (
        "" if result.peer == original_peer else f", from a backup of node {short(original_peer)}"
    )
    yield f"{result.url}: restored for node {short(result.peer)}{origin}"
    for log in result.logs:
        store = log.hard_state.store.hex()
        yield f"group {short(log.identity.group)}: {log.count:,} entries, store id {store}"
        if log.snapshot is not None:
            yield f"  snapshot up to entry {log.snapshot.last_included.index} in {result.snapshots}"
        if not log.hard_state.cluster_id:
            yield "  this group was never bootstrapped, so it had no acknowledged entries"


def _as_json(result: RestoreResult) -> dict[str, object]:
    logs = [
        {
            "group": log.identity.group.hex(),
            "entries": log.count,
            "snapshot": log.snapshot.last_included.index if log.snapshot else None,
            "store": log.hard_state.store.hex(),
            "cluster_id": log.hard_state.cluster_id.hex(),
        }
        for log in result.logs
    ]
    return {"url": result.url, "peer": result.peer.hex(), "logs": logs}
