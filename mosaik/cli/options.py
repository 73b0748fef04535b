"""What the commands on closed stores share: how a store is named, and what it is measured in.

The ``--allow-group-access`` option of the commands that read key files.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, TypeVar

import click

from mosaik.cli.node.run import load_config
from mosaik.errors import ConfigError
from mosaik.primitives.ids import short
from mosaik.storage.contract import Capability, Store

__all__ = [
    "QUARANTINED",
    "chosen",
    "confirm",
    "counted",
    "data_dir_option",
    "group_access_option",
    "group_option",
    "human_size",
    "json_option",
    "require_durable",
    "unfinished",
]


F = TypeVar("F", bound=Callable[..., Any])

#: What is wrong with a log whose replica takes no part in anything.
QUARANTINED: Final = (
    "it is quarantined: `mosaik log copy` or `restore` did not finish it, or its disk was once rolled back; "
    "a node that runs on it takes no part, so keep what it was made of"
)

_UNITS: Final = ("B", "KiB", "MiB", "GiB", "TiB")


def data_dir_option(command: F) -> F:
    """Adds ``--data-dir``."""
    return click.option(
        "--data-dir",
        type=click.Path(file_okay=False, path_type=Path),
        help="The node's data directory: for a backend's bare name, or a store on a server.",
    )(command)


def json_option(command: F) -> F:
    """Adds ``--json``."""
    return click.option("--json", "as_json", is_flag=True, help="Print JSON.")(command)


def group_option(command: F) -> F:
    """Adds ``--group``."""
    return click.option("--group", help="A group's id, or how it begins, in hex.")(command)


def chosen(groups: list[bytes], wanted: str | None) -> list[bytes]:
    """The groups that are meant: all, or the one whose id begins so.

    Raises:
        ConfigError: none does, or several do.
    """
    if wanted is None:
        return groups
    found = [group for group in groups if group.hex().startswith(wanted.lower())]
    if len(found) == 1:
        return found
    problem = "several groups of the store begin" if found else "no group of the store begins"
    held = ", ".join(short(group) for group in groups) or "none"
    raise ConfigError(f"{problem} with {wanted!r}; it holds {held}")


@contextmanager
def unfinished(url: str) -> Generator[None]:
    """While a store is being made: an end before the block's says what was left behind."""
    try:
        yield
    except BaseException:  # Ctrl-C, too, leaves such a store
        click.echo(
            f"mosaik: the store at {url} is not finished: start no node on it. Remove it before the next "
            f"attempt",
            err=True,
        )
        raise


def require_durable(store: Store) -> None:
    """Refuses a destination that forgets.

    Raises:
        ConfigError: it does not survive this process.
    """
    described = store.describe()
    if Capability.KILL_SAFE not in described.capabilities:
        raise ConfigError(
            f"{described.url} keeps nothing beyond this process; name a durable store"
        )


def confirm(lost: Sequence[str], word: str) -> None:
    """Says what will be lost, and goes on only if the word is typed.

    Raises:
        ConfigError: something else was.
    """
    for line in lost:
        click.echo(line, err=True)
    click.echo(f"Type {word} to go on: ", nl=False, err=True)
    answer = sys.stdin.readline()
    if not answer:  # the end of the input, as with no terminal
        click.echo(err=True)
        raise ConfigError("nothing was done: there is nobody to answer; --yes answers")
    if answer.strip() != word:
        raise ConfigError("nothing was done")


def counted(count: int, noun: str) -> str:
    """``1 log``, ``2 logs``."""
    return f"{count:,} {noun}" if count == 1 else f"{count:,} {noun}s"


def human_size(size: float) -> str:
    """A number of bytes for people."""
    unit = 0
    while size >= 1024 and unit < len(_UNITS) - 1:
        size, unit = size / 1024, unit + 1
    return f"{size:.0f} {_UNITS[unit]}" if not unit else f"{size:.1f} {_UNITS[unit]}"


def group_access_option(command: F) -> F:
    """Adds ``--allow-group-access``. Without the flag, the environment or the configuration file decides."""
    return click.option(
        "--allow-group-access",
        is_flag=True,
        callback=_given_or_configured,
        help="Accept group-accessible key files.",
    )(command)


def _given_or_configured(_context: click.Context, _option: click.Parameter, given: bool) -> bool:
    return given or load_config(None, {}).network.allow_group_access
