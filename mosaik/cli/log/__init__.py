"""``mosaik log``: commands that work on the store of a stopped node."""

from typing import Final

import click

from mosaik.cli.lazy import LazyCommand, LazyGroup
from mosaik.cli.output import print_admin_warnings

_COMMANDS: Final = {
    name: LazyCommand(f"mosaik.cli.log.{module}:{name}", summary)
    for name, module, summary in (
        ("inspect", "inspect", "Summarize the logs in a store."),
        ("dump", "dump", "Print log entries, one per line."),
        ("verify", "inspect", "Check every entry for corruption."),
        ("copy", "transfer", "Copy a store to another location or backend."),
        ("backup", "transfer", "Back up a store's logs to a file."),
        ("restore", "transfer", "Create a store from a backup."),
        ("reset", "reset", "Discard logs, so that the node rejoins as a new replica."),
        ("rebind", "rebind", "Keep a log across a change of the group's parameters."),
    )
}


@click.group(cls=LazyGroup, lazy=_COMMANDS)
def log() -> None:
    """Inspect, copy, back up and restore a stopped node's logs.

    Identify a store by its URL, such as sqlite:///var/lib/app/raft.db, or by a backend name with
    --data-dir, such as `sqlite --data-dir /var/lib/app`. For a running node, use `mosaik member inspect` or
    `mosaik backup`.

    These commands look for snapshots in the first of these places that is set: --snapshots, the setting
    [snapshots] url, and the directory `snapshots` in --data-dir or in the data directory that contains the
    store.
    """
    print_admin_warnings()
