"""``mosaik log reset``: discard logs, so that the node rejoins as a new replica."""

from collections.abc import Iterator
from pathlib import Path

import click

from mosaik.admin.inspect import StoredLogReport
from mosaik.admin.reset import ResetPlan, apply_reset, plan_reset
from mosaik.cli.echo import echo
from mosaik.cli.options import (
    data_dir_option,
    encryption_option,
    group_option,
    json_option,
    snapshots_option,
    yes_option,
)
from mosaik.cli.output import confirm, print_json
from mosaik.storage.location import shown_location


@click.command()
@click.argument("url", required=False)
@data_dir_option
@snapshots_option
@group_option
@yes_option
@encryption_option
@json_option
def reset(
    url: str | None,
    data_dir: Path | None,
    snapshots: str | None,
    group: str | None,
    yes: bool,
    as_json: bool,
) -> None:
    """Discard the logs in the store at URL, even corrupt ones, and their snapshots.

    The node rejoins each group as a new replica and catches up from the leader. Entries that only this
    store holds are lost permanently, so consider `mosaik log backup` first.

    If the store is gone, pass --data-dir without URL. That changes no store: the node stops expecting the
    store recorded in its data directory, and starts with the configured one.
    """
    plan = plan_reset(url, data_dir=data_dir, group=group, snapshots=snapshots)
    if (plan.logs or plan.missing) and not yes:
        confirm(_consequences(plan), "reset")
    store_ids: dict[str, str | None] = {}
    try:
        store_ids.update(apply_reset(plan))
    finally:
        # Report the logs that were discarded even if a later one fails.
        _print_result(plan.redacted_url, store_ids, as_json)
    if not store_ids and not as_json:
        echo(f"{plan.redacted_url}: the store holds no logs")


def _consequences(plan: ResetPlan) -> Iterator[str]:
    yield "This will discard:"
    for log in plan.logs:
        yield f"  group {log.group[:10]}: {describe_log(log)}"
    for entry in plan.missing:
        yield f"  group {entry.group[:10]}: the record of the log that was in {shown_location(entry.url)}"
    yield "Entries that no other member holds will be lost permanently."


def describe_log(log: StoredLogReport, *, with_snapshot: bool = True) -> str:
    """Describe the entries, the snapshot and the vote that are lost if this log is discarded."""
    if not log.peer:
        return f"an unreadable log ({log.corruption})"
    pruned = log.last_pruned.index if log.last_pruned else 0
    last = log.last.index if log.last else 0
    entries = f"{log.entries:,} entries ({pruned + 1} to {last})" if log.entries else "no entries"
    if with_snapshot and log.snapshot is not None:
        entries += f", its snapshot up to entry {log.snapshot.last_included.index}"
    return f"{entries}, and its vote in term {log.term}"


def _print_result(url: str, store_ids: dict[str, str | None], as_json: bool) -> None:
    if as_json:
        print_json({"url": url, "stores": store_ids})
        return
    for group, store_id in store_ids.items():
        detail = f"new store id {store_id}" if store_id else "the node may start with an empty log"
        echo(f"group {group[:10]}: reset; {detail}")
