"""``mosaik log``: commands that work on the store of a stopped node."""

from __future__ import annotations

from typing import Final

import click

from mosaik.cli.lazy import LazyCommand, LazyGroup

_SUMMARIES: Final = {
    "inspect": "Summarize the logs in a store.",
    "dump": "Print log entries, one per line.",
    "verify": "Check every entry for corruption.",
    "copy": "Copy a store to another location or backend.",
    "backup": "Back up a store's logs to a file.",
    "restore": "Create a store from a backup.",
    "reset": "Discard logs, so that the node rejoins as a new replica.",
    "rebind": "Keep a log across a change of the group's parameters.",
}
_COMMANDS: Final = {
    name: LazyCommand(f"mosaik.cli.log.{name}:{name}", summary)
    for name, summary in _SUMMARIES.items()
}


@click.group(cls=LazyGroup, lazy=_COMMANDS)
def log() -> None:
    """Inspect, copy, back up and restore a stopped node's logs.

    Identify a store by its URL, such as sqlite:///var/lib/app/raft.db, or by a backend name with
    --data-dir, such as `sqlite --data-dir /var/lib/app`. For a running node, use `mosaik node`.
    """
