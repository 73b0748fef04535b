"""``mosaik log restore``: a store made of a backup, as a replica that nobody has heard of."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from pathlib import Path

import click

from mosaik.admin.backup import BackupContents, check_backup
from mosaik.admin.copy import LogHeader, activate_logs, begin_log, index_reporter, require_empty
from mosaik.admin.restore import as_new_replica, force_new_cluster, restore_log
from mosaik.cli.options import (
    chosen,
    confirm,
    data_dir_option,
    group_access_option,
    json_option,
    require_durable,
    unfinished,
)
from mosaik.cli.output import counting
from mosaik.errors import ConfigError, UnexpectedStore
from mosaik.primitives.ids import short
from mosaik.storage.contract import Store
from mosaik.storage.data_dir.manifest import Manifest
from mosaik.storage.data_dir.store_check import StoreCheck
from mosaik.storage.offline import require_file_owner
from mosaik.storage.registry import open_storage
from mosaik.transport.identity import KEY_NAME, Identity

__all__ = ["restore"]

_LOST = (
    "A new history has this node for its only voter. Do this only when a majority of the voters is lost",
    "for good: what they acknowledged and this backup does not hold is lost with them. Members that are",
    "left belong to the old history; reset their logs, and they join the new one.",
)


@click.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.argument("url")
@data_dir_option
@click.option(
    "--new-cluster",
    is_flag=True,
    help="Found a group anew with this node as its only voter; for when a majority is lost.",
)
@click.option(
    "--group",
    "wanted",
    multiple=True,
    help="The group that --new-cluster founds anew, where the backup holds several; repeatable.",
)
@click.option("--yes", is_flag=True, help="Do not ask.")
@group_access_option
@json_option
def restore(
    file: Path,
    url: str,
    data_dir: Path | None,
    new_cluster: bool,
    wanted: tuple[str, ...],
    yes: bool,
    allow_group_access: bool,
    as_json: bool,
) -> None:
    """Make a store at URL of the backup in FILE.

    The store belongs to the node whose key lies in --data-dir, else to the one that the backup is of. To
    its groups it is a new replica: it has voted for nobody, and counts only after a leader has let it in.
    """
    require_file_owner(url, data_dir=data_dir)
    with counting("checking the backup", None) as count:
        contents = check_backup(file, count)
    before = contents.head.peer
    anew = _founded_anew(contents, wanted, new_cluster=new_cluster)
    if data_dir is not None and not (data_dir / KEY_NAME).exists():
        click.echo(
            f"mosaik: {data_dir} holds no node's key: a new one is made there, and the store becomes that "
            f"new node's; the backup is of node {short(before)}",
            err=True,
        )
    if anew and not yes:
        confirm([*(f"group {short(group)} is founded anew." for group in anew), *_LOST], "new")
    peer = _peer(data_dir, allow_group_access) if data_dir is not None else before
    with closing(open_storage(url, peer=peer, data_dir=data_dir)) as store:
        where = store.describe().url
        made = _fill(store, file, contents, peer, anew, data_dir)
    with (
        unfinished(where),
        closing(open_storage(url, peer=peer, data_dir=data_dir)) as store,
    ):
        _verify(store, made)
        activate_logs(store, made)
        if data_dir is not None:
            for head in made:
                check = StoreCheck(data_dir.absolute(), head.identity)
                check.adopt(url, store.log(head.identity))
    if as_json:
        click.echo(json.dumps(_summary(where, peer, made), indent=2))
    else:
        of = "" if peer == before else f", from a backup of node {short(before)}"
        click.echo("\n".join([f"{where}: restored for node {short(peer)}{of}", *_lines(made)]))


def _founded_anew(
    contents: BackupContents, wanted: Sequence[str], *, new_cluster: bool
) -> Sequence[bytes]:
    """The groups that are to get a new history.

    Raises:
        ConfigError: it is not said which, or one cannot begin a new one.
    """
    if not new_cluster:
        if wanted:
            raise ConfigError("--group says which group gets a --new-cluster, which is missing")
        return ()
    heads = {head.identity.group: head for head in contents.logs}
    groups = [*heads]
    if wanted:
        groups = [group for each in wanted for group in chosen(groups, each)]
    elif len(groups) > 1:
        raise ConfigError(
            f"the backup holds the logs of {len(groups)} groups ({', '.join(map(short, groups))}): say with "
            f"--group which one has lost its majority and is founded anew. The others are restored, too, and "
            f"let in by their leaders"
        )
    for group in groups:
        force_new_cluster(
            heads[group], 0
        )  # what is wrong with that is said before anything is made
    return groups


def _peer(data_dir: Path, allow_group_access: bool) -> bytes:
    identity = Identity.in_directory(data_dir, allow_group_access=allow_group_access)
    identity.close()
    return bytes(identity.peer)


def _fill(
    store: Store,
    file: Path,
    contents: BackupContents,
    peer: bytes,
    anew: Sequence[bytes],
    data_dir: Path | None,
) -> list[LogHeader]:
    """Makes the logs, which stay quarantined."""
    require_durable(store)
    require_empty(store)
    total = sum(head.count for head in contents.logs)
    with unfinished(store.describe().url), counting("restoring", total) as count:
        for head in contents.logs:  # all at first: a node that finds none of a group makes its own
            begin_log(store, as_new_replica(head, peer))
        return [
            restore_log(
                store,
                file,
                head,
                peer,
                new_cluster=head.identity.group in anew,
                replaces=_recorded_store(data_dir, head),
                report=count,
            )
            for head in contents.logs
        ]


def _recorded_store(data_dir: Path | None, head: LogHeader) -> bytes:
    """The store id that the node expects for this log, which may be newer than the backup's; or empty."""
    with suppress(UnexpectedStore):  # a corrupt entry is replaced after the restore
        if data_dir is not None and (entry := Manifest(data_dir).get(head.identity)) is not None:
            return bytes.fromhex(entry.store)
    return b""


def _verify(store: Store, made: list[LogHeader]) -> None:
    """Reads what was made, as the next opening finds it."""
    with counting("reading it back", sum(head.count for head in made)) as count:
        for head in made:
            log = store.log(head.identity)
            store.verify(log, index_reporter(log.last_pruned.index, count))


def _lines(made: list[LogHeader]) -> Iterator[str]:
    for head in made:
        store = head.hard_state.store.hex()
        yield f"group {short(head.identity.group)}: {head.count:,} entries, store id {store}"
        if not head.hard_state.cluster_id:
            yield "  its group was never founded, so it held nothing that was acknowledged"


def _summary(url: str, peer: bytes, made: list[LogHeader]) -> dict[str, object]:
    logs = [
        {
            "group": head.identity.group.hex(),
            "entries": head.count,
            "store": head.hard_state.store.hex(),
            "cluster_id": head.hard_state.cluster_id.hex(),
        }
        for head in made
    ]
    return {"url": url, "peer": peer.hex(), "logs": logs}
