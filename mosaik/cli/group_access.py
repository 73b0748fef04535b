"""The ``--allow-group-access`` option of the commands that read key files."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

import click

from mosaik.cli.node import load_config

__all__ = ["group_access_option"]

F = TypeVar("F", bound=Callable[..., Any])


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
