"""``make demo``: kill the leader of a local cluster repeatedly and check for data loss."""

import json
import logging
import secrets
import shutil
import sys
import tempfile
from contextlib import suppress
from functools import partial
from pathlib import Path

import click
import msgspec

from examples.demo.load import library_records
from examples.demo.run import DemoOptions, run_demo
from mosaik.cli.node.run import run_async
from mosaik.cli.output import format_error
from mosaik.errors import ConfigError, MosaikError


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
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
    "--directory",
    type=click.Path(path_type=Path),
    help="Keep the nodes' files in this empty directory.",
)
@click.option(
    "--seed",
    type=click.IntRange(0),
    default=lambda: secrets.randbelow(1_000_000),
    help="Seed for the timing of the kills.  [default: random]",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def demo(
    backend: str, nodes: int, kills: int, directory: Path | None, seed: int, as_json: bool
) -> None:
    """Kill a local cluster's leader repeatedly; check for data loss.

    Starts the nodes as processes on this machine, each with its own store, and writes to them
    continuously. Meanwhile it kills the leader with SIGKILL and restarts it. Finally it restarts
    all nodes and compares their states and logs.

    Exits with status 1 if an acknowledged write is lost.
    """
    # The demo's own node keeps dialing each node that it has killed, and would warn about that.
    logging.getLogger("mosaik.discovery").setLevel(logging.ERROR)
    records = library_records()
    options = DemoOptions(backend=backend, nodes=nodes, kills=kills, records=records, seed=seed)
    work_dir = directory or Path(tempfile.mkdtemp(prefix="mosaik-demo-"))
    try:
        work_dir.mkdir(parents=True, exist_ok=True)
        empty = not any(work_dir.iterdir())
    except OSError as error:
        raise ConfigError(
            f"cannot use {work_dir} as the demo's directory: {error.strerror}"
        ) from error
    if not empty:
        raise ConfigError(f"{work_dir} is not empty; the demo needs a directory of its own")
    try:
        report = run_async(run_demo(options, work_dir, partial(click.echo, err=True)))
    except BaseException:  # including Ctrl-C: leave no empty directory behind
        with suppress(OSError):
            work_dir.rmdir()  # fails, as intended, if a node has written to it
        raise
    for finding in report.findings:
        click.echo(finding, err=True)
    if directory is None and report.ok:
        shutil.rmtree(work_dir)
    else:
        click.echo(f"the nodes' files are in {work_dir}", err=True)
    if as_json:
        click.echo(json.dumps(msgspec.to_builtins(report)))
    else:
        click.echo(report.details())
        click.echo(report.summary())
    if not report.ok:
        sys.exit(1)


if __name__ == "__main__":
    try:
        demo()
    except MosaikError as failure:
        sys.exit(f"mosaik: {format_error(failure)}")
