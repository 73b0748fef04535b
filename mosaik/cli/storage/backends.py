"""``mosaik storage list``: which backends there are."""

from __future__ import annotations

import json

import click
import msgspec

from mosaik.cli.output import table_lines
from mosaik.storage import list_backends

__all__ = ["list_"]


@click.command("list")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def list_(as_json: bool) -> None:
    """Show every backend that is registered, whether it imports, and the capabilities that it declares."""
    backends = list_backends()
    if as_json:
        click.echo(json.dumps(msgspec.to_builtins(backends), indent=2))
        return
    rows = [("SCHEME", "DISTRIBUTION", "VERSION", "IMPORTS", "DECLARES")]
    for each in backends:
        imports = "yes" if each.importable else "no"
        declares = ", ".join(each.declares) or "nothing"
        if each.wraps or each.delegates:
            declares = "wraps another" if each.wraps else "as the class in the URL"
        rows.append((each.scheme, each.distribution, each.version, imports, declares))
    click.echo("\n".join(table_lines(rows)))
    for each in backends:
        if each.problem:
            click.echo(f"{each.scheme}: {each.problem}")
    click.echo("A backend declares its own capabilities. `mosaik storage check SCHEME` tests them.")
