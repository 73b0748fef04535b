"""``mosaik reconfigure``: new timeouts or limits for a running group."""

import click

from mosaik._util.units import Seconds
from mosaik._util.validation import did_you_mean
from mosaik.cli.cluster.connection import with_operator
from mosaik.cli.options import json_option
from mosaik.cli.output import format_table, print_result
from mosaik.client.operator import Operator
from mosaik.protocol.identity.config import SETTINGS


def _parse_changes(
    _context: click.Context, _argument: click.Parameter, pairs: tuple[str, ...]
) -> dict[str, float]:
    changes: dict[str, float] = {}
    for pair in pairs:
        name, _, value = pair.partition("=")
        if name not in SETTINGS:
            raise click.BadParameter(f"unknown setting {name!r}; {did_you_mean(name, SETTINGS)}")
        try:
            changes[name] = int(value) if name.startswith("max_") else float(Seconds.parse(value))
        except ValueError as error:
            problem = "write a whole number" if name.startswith("max_") else error
            raise click.BadParameter(f"{name}: {problem}") from None
    return changes


@click.command(epilog=f"Names: {', '.join(SETTINGS)}.")
@with_operator
@click.argument(
    "changes", metavar="NAME=VALUE...", nargs=-1, required=True, callback=_parse_changes
)
@json_option
async def reconfigure(operator: Operator, changes: dict[str, float], as_json: bool) -> None:
    """Change timeouts or limits on every member, and print the values in force.

    A duration is in seconds, or has a unit, as in 500ms. The change is stored in the log and survives
    restarts. Leave the nodes' configuration files as they are, because the timeouts there are part of the
    group id.
    """
    settings = await operator.reconfigure(**changes)
    table = format_table((name, f"{value:.10g}") for name, value in settings.items())
    print_result(settings, table, as_json=as_json)
