"""``mosaik log copy``, ``backup`` and ``restore``: move logs between stores and files."""

from collections.abc import Callable, Iterator, Mapping
from functools import wraps
from pathlib import Path
from typing import Any, Final

import click
import msgspec

from mosaik._system.fs import exists
from mosaik.admin.backup import back_up_store
from mosaik.admin.copy import copy_store
from mosaik.admin.restore import (
    OTHER_HOSTS,
    RestoreResult,
    restore_store,
)
from mosaik.admin.restore_plan import RestorePlan, plan_restore
from mosaik.admin.rewind import RewindReport
from mosaik.cli.echo import echo
from mosaik.cli.options import (
    cluster_option,
    configured_store_url,
    data_dir_option,
    encryption_option,
    group_access_option,
    group_id_of,
    history_option,
    json_option,
    short_listing_option,
    snapshots_option,
    store_or_configured,
    yes_option,
)
from mosaik.cli.output import (
    confirm,
    format_count,
    format_size,
    print_json,
    print_lines,
    print_result,
    print_warning,
    progress_bar,
)
from mosaik.cli.points import point_lines, points_as_json
from mosaik.encoding.digest import short
from mosaik.storage.backup.point import Moment, format_time, parse_point
from mosaik.storage.offline import require_file_owner
from mosaik.storage.registry import list_backends
from mosaik.transport.identity import KEY_NAME


@click.command()
@click.argument("source")
@click.argument("target")
@data_dir_option
@snapshots_option
@click.option("--to-snapshots", metavar="URL", help="Copy the snapshots to this snapshot store.")
@click.option("--decrypt", is_flag=True, help="Do not encrypt the copy.")
@encryption_option
@json_option
def copy(
    source: str,
    target: str,
    data_dir: Path | None,
    snapshots: str | None,
    to_snapshots: str | None,
    decrypt: bool,
    as_json: bool,
) -> None:
    """Copy the store at SOURCE to a new store at TARGET.

    The two may use different backends. After copying, both are read and compared entry by entry.
    Snapshots stay where they are, unless you pass --to-snapshots or TARGET is in another data directory.
    With an encryption key, the copy is encrypted whether or not SOURCE is.

    The copy is the same replica as the source. Run only one of the two, and remove the other with
    `mosaik storage delete`. If the command is interrupted, repeat it. With `[storage] move_from`, a node
    does both at its next start.

    Once the node has stored a new entry or term in one of the two, it refuses the other. No node starts on
    an incomplete copy. After --to-snapshots, set [snapshots] url to that location. RocksDB cannot open a
    store on a completely full disk, so move such a store with `cp` or `mv`.
    """
    result = copy_store(
        source,
        target,
        data_dir=data_dir,
        snapshots=snapshots,
        target_snapshots=to_snapshots,
        decrypt=decrypt,
        progress=progress_bar,
    )
    entries = {log.identity.group.hex(): log.count for log in result.logs}
    if as_json:
        print_json(
            {
                "from": result.source,
                "to": result.target,
                "entries": entries,
                "snapshots": result.snapshots or None,
            }
        )
        return
    echo(
        f"{result.source} -> {result.target}: copied and verified {sum(entries.values()):,} entries in "
        f"{format_count(len(entries), 'log')}"
    )
    if result.snapshots:
        echo(f"The copy needs the snapshots in {result.snapshots}.")
    echo(
        "Both stores are the same replica. Run only one of them, and remove the other "
        "with `mosaik storage delete`."
    )


def _source_defaults_to_configured(command: Callable[..., None]) -> Callable[..., None]:
    """Decorate a command with the arguments ``[URL] FILE``, so that URL defaults to the configured store.

    A single argument is the file. If it looks like a store instead, that is a usage error.
    """

    @wraps(command)
    def run(url: tuple[str, ...], file: str, **options: Any) -> None:
        if len(url) > 1:
            raise click.UsageError("name at most one store, and then the file")
        if not url and ("://" in file or any(file == each.scheme for each in list_backends())):
            raise click.UsageError("name the file after the store")
        command(url=store_or_configured(url[0] if url else None), file=file, **options)

    return run


@click.command()
@click.argument("url", metavar="[URL]", nargs=-1)
@click.argument("file", type=click.Path())
@_source_defaults_to_configured
@data_dir_option
@snapshots_option
@click.option(
    "--salvage", is_flag=True, help="Back up a corrupt log up to its first corrupt entry."
)
@history_option
@encryption_option
@json_option
def backup(
    url: str,
    file: str,
    data_dir: Path | None,
    snapshots: str | None,
    salvage: bool,
    history: bool,
    as_json: bool,
) -> None:
    """Back up all logs in the store at URL, with their snapshots, to FILE.

    URL defaults to the configured store.

    FILE must not exist. If it is a directory, a file named after the node and the time is created in it.
    The backup is encrypted only if there is an encryption key. For a running node, use
    `mosaik backup`.

    Use --salvage only if the last copy of a log is corrupt. All entries from the first corrupt one on are
    omitted, even acknowledged ones. Then use `mosaik log restore --new-cluster`.
    """
    path, size, logs = back_up_store(
        url,
        file,
        data_dir=data_dir,
        snapshots=snapshots,
        salvage=salvage,
        history=history,
        progress=progress_bar,
    )
    total = sum(log.count for log in logs)
    included = sum(log.snapshot is not None for log in logs)
    if as_json:
        print_json({"file": str(path), "bytes": size, "entries": total, "snapshots": included})
    else:
        also = f" and {format_count(included, 'snapshot')}" if included else ""
        echo(
            f"{path}: {total:,} entries{also} in {format_count(len(logs), 'log')}, {format_size(size)}"
        )


_NEW_CLUSTER_WARNING: Final = (
    "This node will be the only voter. Do this only if the old cluster will not run again:",
    "acknowledged writes that are not in this backup will be lost. Its other members join",
    "the new one with an empty log. If they have data, set it aside or run",
    "`mosaik log reset URL --group ID`.",
)
_REWIND_WARNING: Final = (
    "This node will be the only voter. Acknowledged writes after the point will be lost.",
    "Stop the other members. Set their data aside, or run",
    "`mosaik log reset URL --group ID` on them, so that they join the new cluster.",
)


def _store_defaults_to_configured(command: Callable[..., None]) -> Callable[..., None]:
    """Decorate a command that takes ``BACKUP... [STORE]``, so that STORE defaults to the configured store.

    A single argument is the backup, although Click assigns it to STORE.
    """

    @wraps(command)
    def run(sources: tuple[str, ...], url: str, **options: Any) -> None:
        store = url if sources else configured_store_url()
        if store is None:
            raise click.UsageError(
                "name the store after the backup, pass --data-dir, or set [storage] url"
            )
        command(sources=sources or (url,), url=store, **options)

    return run


@click.command()
@click.argument("sources", metavar="BACKUP...", nargs=-1)
@click.argument("url", metavar="[STORE]")
@_store_defaults_to_configured
@data_dir_option
@snapshots_option
@click.option(
    "--new-cluster",
    is_flag=True,
    help="Force a new cluster with this node as the only voter, after permanent quorum loss "
    "or for --until.",
)
@click.option(
    "--group",
    "groups",
    metavar="NAME|ID",
    multiple=True,
    help="The group for --new-cluster, if the backup holds several; repeatable. From a URL, "
    "no other is restored.",
)
@click.option("--all-groups", is_flag=True, help="Apply --new-cluster to every group.")
@click.option(
    "--until",
    metavar="INDEX|TIME",
    help="Restore the state at this point, and leave out all later entries. Requires --new-cluster.",
)
@cluster_option
@short_listing_option
@click.option(
    "--dry-run",
    is_flag=True,
    help="Check the backup and the point, list each group with its last entry, and write nothing.",
)
@yes_option
@group_access_option
@encryption_option
@json_option
def restore(
    sources: tuple[str, ...],
    url: str,
    data_dir: Path | None,
    snapshots: str | None,
    new_cluster: bool,
    groups: tuple[str, ...],
    all_groups: bool,
    until: str | None,
    clusters: tuple[str, ...],
    accept_short_listing: bool,
    dry_run: bool,
    yes: bool,
    allow_group_access: bool,
    as_json: bool,
) -> None:
    """Restore a continuous backup, or backup files, into a store.

    BACKUP is a URL as in [backup] url, or a file, or a directory of *.backup files. STORE is a store's URL,
    by default the configured one. It is created, unless it holds other groups already.

    The store belongs to the node whose key is in --data-dir, or to a new node if there is no key. Without
    --data-dir, it belongs to the node that was backed up. Unless --new-cluster is given, it joins its groups
    as a new replica, and votes only after the leader has promoted it.

    --until names the last entry to keep, or a time such as 2026-03-01T14:30:00Z. The command first says what
    it will leave out, and refuses a point that the backup lacks. Revoked credentials and replaced group keys
    stay invalid.

    A continuous backup is downloaded and verified in TMPDIR. A time is compared with the timestamps in the
    log. If those were more than ten seconds away from a member's clock, the command refuses the times that
    may be affected, and you must name an index. The backup of a stopped node, and objects in the format of
    0.13, do not record that difference, so a wrong clock can go unnoticed there.

    Use --new-cluster on one host only, and start the others empty. The new cluster refuses commands until it
    has once had bootstrap_expect durable members, or two if the node lists peers instead.
    It runs no task of a Machine until `mosaik task release`.
    """
    point = None if until is None else parse_point(until)
    require_file_owner(url, data_dir=data_dir)  # fail before reading the backup and prompting
    with plan_restore(
        sources,
        new_cluster=new_cluster,
        until=point,
        groups=[*map(group_id_of, groups)],
        all_groups=all_groups,
        clusters=clusters,
        accept_short_listing=accept_short_listing,
        progress=progress_bar,
    ) as plan:
        original_peer = plan.contents.header.peer
        reports = [each.report for each in plan.rewinds]
        for report in reports:
            echo("\n".join(_rewind_lines(report)), err=True)
        planned: dict[str, object] = {"points": points_as_json(plan.points)}
        if not plan.is_end_verified:
            planned["end_verified"] = False
        if reports:
            planned["until"] = msgspec.to_builtins(reports)
        if dry_run:
            subject = "The backup is" if len(sources) == 1 else "The backups are"
            verdict = f"{subject} intact."
            if not plan.is_end_verified:
                verdict = (
                    "The listed objects can be restored, but the end of the backup is unverified."
                )
            lines = [*point_lines(plan.points), f"{verdict} Nothing was written."]
            print_result(planned, lines, as_json=as_json)
            return
        if data_dir is not None and not exists(data_dir / KEY_NAME):
            print_warning(
                f"{data_dir} has no node key, so the store will belong to a new node; the backup is of "
                f"node {short(original_peer)}"
            )
        if plan.new_clusters and not yes:
            _confirm_new_clusters(plan)
        result = restore_store(
            plan.contents,
            url,
            data_dir=data_dir,
            snapshots=snapshots,
            new_clusters=plan.new_clusters,
            rewinds=plan.rewinds,
            allow_group_access=allow_group_access,
            progress=progress_bar,
        )
    if as_json:
        print_json(_as_json(result) | planned)
    else:
        print_lines(_lines(result, original_peer, plan.points))
    if plan.new_clusters:
        print_warning(OTHER_HOSTS)
    joining = (log for log in result.logs if log.identity.group not in plan.new_clusters)
    if any(log.hard_state.cluster_id for log in joining):
        print_warning(
            "a replica that is restored without --new-cluster needs its running cluster, and has no "
            "quorum without it. If that cluster is lost, restore with --new-cluster into an empty data "
            "directory, on one host only"
        )


def _confirm_new_clusters(plan: RestorePlan) -> None:
    affected = [
        f"Forcing a new cluster for group {short(group)}, from {plan.points[group]}."
        for group in plan.new_clusters
    ]
    confirm([*affected, *(_REWIND_WARNING if plan.rewinds else _NEW_CLUSTER_WARNING)], "new")


def _rewind_lines(report: RewindReport) -> Iterator[str]:
    group = short(bytes.fromhex(report.group))
    yield f"Group {group} returns to index {report.index} ({format_time(report.time)})."
    if report.index == report.last_index:
        yield "  Left out: nothing, because the backup ends there."
    else:
        yield (
            f"  Left out: entries {report.index + 1} to {report.last_index} "
            f"({format_time(report.last_time)}), with {format_count(report.commands_left_out, 'command')}."
        )
    if report.version != report.last_version:
        yield (
            f"  Left out: the upgrade from machine version {report.version} to {report.last_version}. "
            "The newer code would migrate again."
        )
    if report.revoked:
        yield f"  Still revoked: {', '.join(map(repr, report.revoked))}."
    if not report.is_committed:
        yield "  The backup is of a stopped node. Its last entries may never have been committed."


def _lines(
    result: RestoreResult, original_peer: bytes, points: Mapping[bytes, Moment]
) -> Iterator[str]:
    origin = (
        "" if result.peer == original_peer else f", from a backup of node {short(original_peer)}"
    )
    yield f"{result.url}: restored for node {short(result.peer)}{origin}"
    for log in result.logs:
        store = log.hard_state.store.hex()
        yield f"group {short(log.identity.group)}: {log.count:,} entries, store id {store}"
        yield f"  restored up to {points[log.identity.group]}"
        if log.snapshot is not None:
            yield f"  snapshot up to entry {log.snapshot.last_included.index} in {result.snapshots}"
        if not log.hard_state.cluster_id:
            yield "  this group was never bootstrapped, so it had no acknowledged entries"
    for group in result.missing:
        yield f"group {short(group)}: NOT RESTORED; the node had it too, so restore its backup as well"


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
    missing = [group.hex() for group in result.missing]
    return {"url": result.url, "peer": result.peer.hex(), "logs": logs, "missing": missing}
