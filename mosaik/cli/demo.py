"""``mosaik demo``: kill the leader of a local cluster repeatedly and check for data loss."""

from __future__ import annotations

import json
import secrets
import shutil
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import TextIO

import click
import msgspec

from mosaik.cli.node.run import run
from mosaik.cli.output import open_progress
from mosaik.demo import DemoOptions, DemoRecord, library_records, line_records, run_demo
from mosaik.errors import ConfigError

__all__ = ["demo"]


@click.command()
@click.option("--backend", default="sqlite", show_default=True, help="Backend name or storage URL.")
@click.option(
    "--nodes", default=3, show_default=True, type=click.IntRange(1, 9), help="Number of nodes."
)
@click.option(
    "--kills",
    default=10,
    show_default=True,
    type=click.IntRange(0),
    help="Number of times to kill the leader.",
)
@click.option(
    "--input",
    "source",
    type=click.File("r", errors="surrogateescape"),
    help=(
        "Replicate the lines of this file (- for standard input) instead of checksums of "
        "Python's standard library."
    ),
)
@click.option(
    "--directory",
    type=click.Path(path_type=Path),
    help="Keep the nodes' files in this empty directory.",
)
@click.option(
    "--seed",
    type=click.IntRange(0),
    default=lambda: secrets.randbelow(1_000_000),
    show_default="random",
    help="Seed for the timing of the kills.",
)
@click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
def demo(
    backend: str,
    nodes: int,
    kills: int,
    source: TextIO | None,
    directory: Path | None,
    seed: int,
    as_json: bool,
) -> None:
    """Kill a local cluster's leader repeatedly; check for data loss.

    Starts the nodes as processes on this machine, each with its own store, and writes to them
    continuously. Meanwhile it kills the leader with SIGKILL and restarts it. Finally it restarts
    all nodes and compares their states and logs.

    Exits with status 1 if an acknowledged write is lost.
    """
    records = read_records(source)
    options = DemoOptions(backend=backend, nodes=nodes, kills=kills, records=records, seed=seed)
    place = directory or Path(tempfile.mkdtemp(prefix="mosaik-demo-"))
    try:
        place.mkdir(parents=True, exist_ok=True)
        empty = not any(place.iterdir())
    except OSError as error:
        raise ConfigError(
            f"cannot use {place} as the demo's directory: {error.strerror}"
        ) from error
    if not empty:
        raise ConfigError(f"{place} is not empty; the demo needs a directory of its own")
    try:
        with open_progress(kills) as progress:
            report = run(run_demo(options, place, progress))
    except BaseException:  # including Ctrl-C: leave no empty directory behind
        with suppress(OSError):
            place.rmdir()  # fails, as intended, if a node has written to it
        raise
    for finding in report.findings:
        click.echo(finding, err=True)
    if directory is None and report.ok:
        shutil.rmtree(place)
    else:
        click.echo(f"the nodes' files are in {place}", err=True)
    if as_json:
        click.echo(json.dumps(msgspec.to_builtins(report)))
    else:
        click.echo(report.details())
        click.echo(report.line())
    if not report.ok:
        sys.exit(1)


def read_records(source: TextIO | None) -> list[DemoRecord]:
    """Return the lines of the input or, without one, the standard library's checksums."""
    return library_records() if source is None else line_records(source)
