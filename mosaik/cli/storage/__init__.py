"""``mosaik storage``: list, test and upgrade storage backends."""

from __future__ import annotations

from typing import Final

import click

from mosaik.cli.lazy import LazyCommand, LazyGroup

__all__ = ["storage"]

_COMMANDS: Final = {
    "list": LazyCommand("mosaik.cli.storage.backends:list_", "List the installed backends."),
    "check": LazyCommand(
        "mosaik.cli.storage.check:check", "Run the conformance tests on a backend."
    ),
    "upgrade": LazyCommand(
        "mosaik.cli.storage.upgrade:upgrade", "Upgrade a store to the current format."
    ),
}


@click.group(cls=LazyGroup, lazy=_COMMANDS)
def storage() -> None:
    """List, test and upgrade storage backends."""
