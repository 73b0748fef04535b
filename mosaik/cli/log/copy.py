"""``mosaik log copy``: copy a store to another location or backend."""

from __future__ import annotations

from pathlib import Path

import click

from mosaik.admin.copy import copy_store
from mosaik.cli.options import data_dir_option, json_option, snapshots_option
from mosaik.cli.output import format_count, print_json, print_warning, progress_bar


@click.command()
@click.argument("source")
@click.argument("target")
@data_dir_option
@snapshots_option
@click.option("--to-snapshots", metavar="URL", help="Copy the snapshots to this snapshot store.")
@json_option
def copy(
    source: str,
    target: str,
    data_dir: Path | None,
    snapshots: str | None,
    to_snapshots: str | None,
    as_json: bool,
) -> None:
    """Copy the store at SOURCE to a new store at TARGET.

    The two may use different backends. After copying, both are read and compared entry by entry.
    Snapshots stay where they are, unless you pass --to-snapshots or TARGET is in another data directory.

    The copy is the same replica as the source. Run only one of the two, and remove the other.
    """
    result = copy_store(
        source,
        target,
        data_dir=data_dir,
        snapshots=snapshots,
        target_snapshots=to_snapshots,
        progress=progress_bar,
        warn=print_warning,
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
    click.echo(
        f"{result.source} -> {result.target}: copied and verified {sum(entries.values()):,} entries in "
        f"{format_count(len(entries), 'log')}"
    )
    if result.snapshots:
        click.echo(f"The copy needs the snapshots in {result.snapshots}.")
    click.echo("Both stores are the same replica. Run only one of them, and remove the other.")
