"""``mosaik storage bench``: measure the latency of durable appends on a disk."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import click

from mosaik.cli.options import json_option
from mosaik.cli.output import format_table, print_json, print_lines, progress_bar
from mosaik.testing.storage.bench import BASELINE, AppendLatency, measure_appends, recommend

#: Maximum length of a store's name in the table.
_NAME_WIDTH: Final = 24


@click.command()
@click.argument("urls", nargs=-1)
@click.option(
    "--directory",
    default=".",
    show_default=True,
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Where to write for a bare backend name.",
)
@click.option(
    "--seconds",
    default=1.0,
    show_default=True,
    type=click.FloatRange(0.01, 600),
    help="Maximum time per backend and batch size.",
)
@json_option
def bench(urls: tuple[str, ...], directory: Path, seconds: float, as_json: bool) -> None:
    """Measure each backend's append latency on a disk.

    Appends batches of 1, 64 and 1024 entries, and compares each backend with a bare file that is written
    and synced. URLS default to all installed durable backends that use local files.

    The benchmark uses temporary stores and removes them afterwards. For a URL with a path, the temporary
    store is created next to that path, with the URL's options. Existing stores are never touched.
    """
    results = measure_appends(urls, directory.absolute(), seconds, progress=progress_bar)
    if as_json:
        print_json({"measurements": results, "recommendation": recommend(results)})
    else:
        print_lines([*format_table(_rows(results)), "", recommend(results)])


def _rows(results: Sequence[AppendLatency]) -> Iterator[Sequence[object]]:
    yield "STORE", "ENTRIES", "APPENDS", "P50 ms", "P99 ms", "VS FILE", "ENTRIES/s"
    several_directories = len({result.directory for result in results}) > 1
    for result in results:
        is_baseline = result.store == BASELINE
        name = (
            f"{BASELINE} in {result.directory}"
            if several_directories and is_baseline
            else result.store
        )
        if len(name) > _NAME_WIDTH:
            name = f"{name[: _NAME_WIDTH - 3]}..."
        ratio = "" if is_baseline else f"{result.ratio:.1f}x"
        rate = f"{result.entries / result.p50_ms * 1000:,.0f}"
        latencies = f"{result.p50_ms:.3f}", f"{result.p99_ms:.3f}"
        yield name, result.entries, result.appends, *latencies, ratio, rate
