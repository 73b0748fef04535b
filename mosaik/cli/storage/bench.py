"""``mosaik storage bench``: compare the speed and the size of log stores."""

import math
from collections.abc import Iterator, Sequence
from pathlib import Path
from textwrap import wrap

import click

from mosaik._system.signals import deferring_interrupt
from mosaik._util.logging import printable
from mosaik.admin.bench.compare import compare_stores
from mosaik.admin.bench.results import Comparison
from mosaik.admin.bench.workload import BATCH_ENTRIES, COMMAND_BYTES
from mosaik.cli.local_classes import CLASS_NAME, search_working_directory
from mosaik.cli.options import Duration, json_option
from mosaik.cli.output import (
    format_count,
    format_table,
    hide_log,
    print_admin_warnings,
    print_result,
    progress_bar,
)
from mosaik.storage.adapter.plugin import class_url
from mosaik.storage.url import StorageURL


@click.command()
@click.argument("stores", nargs=-1, metavar="[URL_OR_CLASS]...")
@click.option(
    "--dir",
    "directory",
    type=click.Path(exists=True, file_okay=False, writable=True, path_type=Path),
    default=".",
    help="A directory on the disk to measure.  [default: the working directory]",
)
@click.option(
    "--seconds",
    type=Duration(0.001, 600),
    default=20,
    show_default=True,
    help="How long to measure, for all stores together.",
)
@json_option
def bench(stores: Sequence[str], directory: Path, seconds: float, as_json: bool) -> None:
    """Compare backends with each other, and with a bare synced file.

    By default it measures the installed file backends, and never the configured store. You can name
    backends such as sqlite, URLs such as 'rocksdb://?write_buffer=64MiB' or postgresql://host/db, and
    classes as module:Class. In a URL, {name} stands for a random name.

    A store that holds data is refused. The temporary stores are removed, also after Ctrl-C; a second Ctrl-C
    does not wait for a store that hangs. On a server the tables stay, and a plugin keeps the state record of
    an empty store. A role that may not delete from mosaik_stores leaves one row there.

    Exits with status 1 if no store was measured, or one could not be removed.
    """
    if math.isnan(seconds):
        raise click.BadParameter("it must be a number", param_hint="--seconds")
    leftovers = print_admin_warnings()
    comparison = measure(stores, directory, seconds)
    print_result(comparison, format_comparison(comparison), as_json=as_json)
    if leftovers or not comparison.stores:
        raise click.exceptions.Exit(1)


def measure(stores: Sequence[str], directory: Path, seconds: float) -> Comparison:
    """Run the benchmark with a progress bar. Ctrl-C ends it once the measurement in progress has finished."""
    names = dict(map(_url_and_name, stores))
    with (
        deferring_interrupt() as raise_if_interrupted,
        hide_log("mosaik.storage"),  # The result has a line for each failure.
        progress_bar("measuring", math.ceil(seconds), "seconds") as advance,
    ):

        def report(passed: int) -> None:
            raise_if_interrupted()
            advance(passed)

        return compare_stores(names, directory, seconds, report)


def _url_and_name(store: str) -> tuple[str, str]:
    if CLASS_NAME.fullmatch(store):
        search_working_directory()
        return class_url(store, ""), store
    return store, StorageURL.parse(store).text()


def format_comparison(comparison: Comparison) -> Iterator[str]:
    """Yield the lines of the table, the failures and the advice."""
    rows = [("STORE", "P50 MS", "P99 MS", "BATCHED/S", "READ/S", "BYTES/ENTRY")]
    rows += [
        (
            each.name,
            f"{each.commit_p50_ms:.2f}",
            f"{each.commit_p99_ms:.2f}",
            _whole(each.batched_per_second),
            _whole(each.read_per_second),
            _whole(each.bytes_per_entry),
        )
        for each in (comparison.bare_file, *comparison.stores)
    ]
    yield from format_table(rows)
    for failure in comparison.failures:
        yield printable(f"{failure.name}: not measured: {failure.problem}")
    for store in comparison.stores:
        if not store.power_safe:
            yield f"{store.name}: does not promise to survive a power loss"
    turns = format_count(len(comparison.bare_file.turns), "turn")
    legend = (
        f"{turns} in {comparison.directory}, with commands of {COMMAND_BYTES} bytes. P50 and P99 are "
        f"for a commit of one entry. Rates count entries, written in batches of {BATCH_ENTRIES} and "
        "read back at once. BYTES/ENTRY is the space used."
    )
    yield ""
    yield from wrap(legend, 80, break_long_words=False, break_on_hyphens=False)
    yield ""
    yield comparison.advice


def _whole(value: float | None) -> str:
    return "-" if value is None else f"{value:,.0f}"
