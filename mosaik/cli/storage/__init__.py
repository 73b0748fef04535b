"""``mosaik storage``: list and test storage backends."""

from typing import Final

import click

from mosaik.cli.lazy import LazyCommand, LazyGroup

_COMMANDS: Final = {
    "list": LazyCommand("mosaik.cli.storage.backends:list_", "List the installed backends."),
    "check": LazyCommand(
        "mosaik.cli.storage.check:check", "Run the conformance tests on a backend."
    ),
}


@click.group(cls=LazyGroup, lazy=_COMMANDS)
def storage() -> None:
    """List and test storage backends."""
