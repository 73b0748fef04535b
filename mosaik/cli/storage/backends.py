"""``mosaik storage list``: list the installed backends."""

import click

from mosaik.cli.echo import echo
from mosaik.cli.options import json_option
from mosaik.cli.output import format_table, print_json, print_lines
from mosaik.storage import list_backends


@click.command("list")
@json_option
def list_(as_json: bool) -> None:
    """List the installed backends and their capabilities.

    A backend is not available if its dependencies are missing. The reason is printed below the
    table.
    """
    backends = list_backends()
    if as_json:
        print_json(backends)
        return
    rows = [("SCHEME", "PACKAGE", "VERSION", "AVAILABLE", "CAPABILITIES")]
    for backend in backends:
        available = "yes" if backend.importable else "no"
        declared = [each for each in backend.declares if each not in backend.assumed]
        capabilities = ", ".join(declared) or "none"
        if backend.assumed:
            capabilities += f"; assumed: {', '.join(backend.assumed)}"
        if backend.wraps or backend.delegates:
            capabilities = (
                "(those of the wrapped backend)"
                if backend.wraps
                else "(those of the class in the URL)"
            )
        rows.append(
            (backend.scheme, backend.distribution, backend.version, available, capabilities)
        )
    print_lines(format_table(rows))
    for backend in backends:
        if backend.problem:
            echo(f"{backend.scheme}: {backend.problem}")
    if any(backend.assumed for backend in backends):
        echo("Capabilities are assumed for a durable class that does not set `capabilities`.")
    echo("Backends declare their capabilities. `mosaik storage check SCHEME` tests them.")
