"""``mosaik storage downgrade``: convert a store back for mosaik 0.14."""

from functools import partial
from pathlib import Path

import click

from mosaik.admin.downgrade import downgrade_store
from mosaik.cli.options import data_dir_option, encryption_option, json_option, store_argument
from mosaik.cli.output import print_json, print_lines, progress_bar


@click.command()
@store_argument
@data_dir_option
@encryption_option
@json_option
def downgrade(url: str, data_dir: Path | None, as_json: bool) -> None:
    """Convert the store at URL back, so that mosaik 0.14 opens it.

    URL defaults to the configured store.

    Stop the node first, and run this with the newer release. Do not start the newer release afterwards,
    because it would convert the store again. The store keeps its id, its votes, and the watermark by which a
    node detects a rolled-back store. The command needs room to copy the logs. Repeat it if it is interrupted.

    Only SQLite, LMDB and RocksDB need this. Any other store that 0.14 can open stays as it is.
    """
    result = downgrade_store(url, data_dir=data_dir, progress=partial(progress_bar, unit="KiB"))
    if as_json:
        print_json({"url": result.url, "changed": result.has_changed})
    elif result.has_changed:
        print_lines([f"{result.url}: converted back. Start the node with mosaik 0.14."])
    else:
        print_lines([f"{result.url}: mosaik 0.14 opens it as it is."])
