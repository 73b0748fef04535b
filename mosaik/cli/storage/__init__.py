"""``mosaik storage``: backends, and the stores that they keep."""

from __future__ import annotations

from typing import Final

import click

from mosaik.cli.lazy import LazyCommand, LazyGroup

__all__ = ["storage"]

_COMMANDS: Final = {
    "list": LazyCommand("mosaik.cli.storage.backends:list_", "Show which backends there are."),
    "check": LazyCommand(
        "mosaik.cli.storage.check:check", "Try a backend on every rule of the contract."
    ),
    "bench": LazyCommand("mosaik.cli.storage.bench:bench", "Measure this disk with each backend."),
    "upgrade": LazyCommand(
        "mosaik.cli.storage.upgrade:upgrade", "Bring a store to the newest format."
    ),
}


@click.group(cls=LazyGroup, lazy=_COMMANDS)
def storage() -> None:
    """Storage backends."""
