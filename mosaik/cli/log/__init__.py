"""``mosaik log``: the logs in the stores of nodes that are stopped."""

from __future__ import annotations

from typing import Final

import click

from mosaik.cli.lazy import LazyCommand, LazyGroup

__all__ = ["log"]

_COMMANDS: Final = {
    "inspect": LazyCommand("mosaik.cli.log.inspect:inspect", "Show whose logs a store holds."),
    "dump": LazyCommand("mosaik.cli.log.dump:dump", "Print entries, one a line."),
    "verify": LazyCommand("mosaik.cli.log.verify:verify", "Read everything; name every bad entry."),
    "copy": LazyCommand("mosaik.cli.log.copy:copy", "Move a store to another place or backend."),
    "backup": LazyCommand("mosaik.cli.log.backup:backup", "Write a store's logs into one file."),
    "restore": LazyCommand("mosaik.cli.log.restore:restore", "Make a store of a backup."),
    "reset": LazyCommand("mosaik.cli.log.reset:reset", "Give logs up; the node begins anew."),
    "rebind": LazyCommand(
        "mosaik.cli.log.rebind:rebind", "Carry a log over to changed parameters."
    ),
}


@click.group(cls=LazyGroup, lazy=_COMMANDS)
def log() -> None:
    """Look into closed stores, copy, back up and restore them."""
