"""Printing that cannot control the terminal. Every command prints its text through `echo`."""

import re
from typing import Final

import click

from mosaik._util.logging import printable

#: Controls other than tabs and line feeds, those that reorder text, and surrogates, which stand for any byte.
_CONTROLS: Final = re.compile(
    r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ud800-\udfff]+"
)


def escape_controls(text: str) -> str:
    """Escape what a terminal would obey. Unlike `printable`, keep the lines and tabs."""
    return _CONTROLS.sub(lambda found: printable(found[0]), text)


def echo(text: str = "", *, err: bool = False, nl: bool = True) -> None:
    """Print like `click.echo`, but with `escape_controls`. A pipe gets that too, as it may feed a pager."""
    click.echo(escape_controls(text), err=err, nl=nl)  # noqa: TID251
