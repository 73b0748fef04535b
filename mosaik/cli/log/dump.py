"""``mosaik log dump``: print log entries, one per line."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import click

from mosaik.admin.dump import dump_log, list_groups
from mosaik.admin.selection import select_groups
from mosaik.cli.log.payload import entry_fields, format_entry
from mosaik.cli.options import data_dir_option, group_option, json_option
from mosaik.primitives.ids import short
from mosaik.storage.offline import open_offline
from mosaik.storage.store.verify import Finding


@click.command()
@click.argument("url")
@data_dir_option
@group_option
@click.option(
    "--from", "first", type=click.IntRange(1), metavar="INDEX", help="First entry to print."
)
@click.option("--to", "last", type=click.IntRange(1), metavar="INDEX", help="Last entry to print.")
@click.option(
    "--limit",
    default=200,
    show_default=True,
    type=click.IntRange(1),
    metavar="CHARS",
    help="Shorten payloads to this length. Ignored with --json.",
)
@json_option
def dump(
    url: str,
    data_dir: Path | None,
    group: str | None,
    first: int | None,
    last: int | None,
    limit: int,
    as_json: bool,
) -> None:
    """Print the entries in the store at URL, one per line.

    Payloads are decoded from MessagePack where possible, and otherwise shown in hex. With --json, each
    line is a JSON object. The output contains the application's commands, so it may be sensitive.

    Exits with status 1 if an entry is corrupt.
    """
    intact = True
    with open_offline(url, data_dir=data_dir) as store:
        groups = list_groups(store)
        for group_id in select_groups(groups, group):
            prefix = f"{short(group_id)}  " if len(groups) > 1 else ""
            for item in dump_log(store, group_id, first, last):
                if isinstance(item, Finding):
                    intact = False
                if as_json:
                    line = json.dumps({"group": group_id.hex(), **entry_fields(item)})
                else:
                    line = prefix + format_entry(item, limit)
                # Not click.echo: its flush after every line would take a third of the run time.
                sys.stdout.write(f"{line}\n")
    sys.stdout.flush()
    if not intact:
        raise click.exceptions.Exit(1)
