"""Repeats the running command's choice of a group in the commands that it suggests."""

from shlex import quote

import click
from click.core import ParameterSource


def selection() -> str:
    """Return the options with which the user has selected a group, each after a space."""
    if (context := click.get_current_context(silent=True)) is None:
        return ""
    return "".join(
        f" --{name.replace('_', '-')} {quote(context.params[name])}"
        for name in ("key_file", "collection", "group")
        if context.get_parameter_source(name) is ParameterSource.COMMANDLINE
    )
