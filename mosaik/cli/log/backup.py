"""``mosaik log backup``: back up the logs in a store to a file."""

from __future__ import annotations

from pathlib import Path

import click

from mosaik.admin.backup import back_up_store
from mosaik.cli.options import data_dir_option, json_option, snapshots_option
from mosaik.cli.output import format_count, format_size, print_json, print_warning, progress_bar


@click.command()
@click.argument("url")
@click.argument("file", type=click.Path())
@data_dir_option
@snapshots_option
@click.option(
    "--salvage", is_flag=True, help="Back up a corrupt log up to its first corrupt entry."
)
@json_option
def backup(
    url: str, file: str, data_dir: Path | None, snapshots: str | None, salvage: bool, as_json: bool
) -> None:
    """Back up all logs in the store at URL, with their snapshots, to FILE.

    FILE must not exist. If it is a directory, a file named after the node and the time is created in it.
    It can also be a URL, such as s3://bucket/app.backup, or s3://bucket/backups/ for such a name.
    The backup contains every command unencrypted, and only you can read it. For a running node, use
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
        progress=progress_bar,
        warn=print_warning,
    )
    total = sum(log.count for log in logs)
    included = sum(log.snapshot is not None for log in logs)
    if as_json:
        print_json({"file": str(path), "bytes": size, "entries": total, "snapshots": included})
    else:
        also = f" and {format_count(included, 'snapshot')}" if included else ""
        click.echo(
            f"{path}: {total:,} entries{also} in {format_count(len(logs), 'log')}, {format_size(size)}"
        )
