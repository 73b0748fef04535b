"""``make bench``: measures storage backends, three-node groups, machines, snapshots and clients.

``make bench ARGS="--only groups --runs 1 --seconds 2"`` is a quick look.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import os
import platform
import sys
import tempfile
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from bench import machines, snapshots
from bench.chart import draw, draw_disk_usage
from bench.clients import crowd, locks, startup
from bench.contestant import Contestant
from bench.group_etcd import Etcd
from bench.group_mosaik import Mosaik
from bench.group_pysyncobj import PySyncObj
from bench.groups import Results, compare, table
from bench.load import summarize
from bench.report import DOCS, write
from bench.storage import run as run_storage
from mosaik.cli.node.run import run_async

__all__ = ["main"]

OUTSTANDING = (1, 64, 256, 1000)
STORES = ("rocksdb", "lmdb", "sqlite")
#: The number of commands in flight at which the chart compares throughput.
CHART_LOAD = 256


def main(arguments: Sequence[str]) -> int:
    """Run the benchmarks and print their tables."""
    parser = argparse.ArgumentParser(prog="make bench", description=__doc__)
    parser.add_argument("--only", choices=PARTS)
    parser.add_argument("--puts", type=int, default=3_000_000, help="length of the snapshot runs")
    parser.add_argument("--keys", type=int, default=1_000_000, help="size of the clients' group")
    parser.add_argument("--clients", type=int, default=1000, help="clients connected at once")
    parser.add_argument("--runs", type=int, default=5, help="alternating runs (default 5)")
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of each measurement")
    parser.add_argument("--outstanding", type=int, nargs="*", default=list(OUTSTANDING))
    parser.add_argument("--stores", nargs="*", default=list(STORES))
    parser.add_argument(
        "--write", action="store_true", help="update the documentation and its chart"
    )
    options = parser.parse_args(arguments)
    for name in [options.only] if options.only else PARTS:
        text = f"{_machine()}\n\n{PARTS[name](options)}"
        print(f"### {name}\n\n{text}\n", flush=True)
        if options.write:
            write(DOCS / "reference" / "benchmarks.md", name, text)
    return 0


def _storage(options: argparse.Namespace) -> str:
    return run_storage(runs=options.runs)


def _groups(options: argparse.Namespace) -> str:
    contestants: list[Contestant] = [*map(Mosaik, options.stores), Etcd(), PySyncObj()]
    results, not_run = asyncio.run(
        compare(contestants, options.outstanding, runs=options.runs, seconds=options.seconds)
    )
    if options.write:
        _draw_chart(contestants[-3:], results)
    return table(contestants, options.outstanding, results, not_run)


def _snapshots(options: argparse.Namespace) -> str:
    logging.getLogger("mosaik").setLevel(logging.ERROR)  # the client warns of each restarted node
    small, middle, large = options.puts // 10, options.puts // 3, options.puts
    runs: list[snapshots.Growth] = []
    for storage in options.stores:
        runs.append(run_async(snapshots.measure(storage, (small, middle, large), snapshots=True)))
        runs.append(run_async(snapshots.measure(storage, (middle,), snapshots=False)))
    if options.write:
        draw_disk_usage(DOCS / "images" / "disk-usage.svg", runs)
    joined = run_async(snapshots.join_under_load(options.stores[-1], keys=middle))
    return f"{snapshots.table(runs)}\n\n{joined}"


def _machines(options: argparse.Namespace) -> str:
    logging.getLogger("mosaik").setLevel(logging.ERROR)  # the members warn that they are volatile
    return run_async(machines.run(options.runs * options.seconds))


def _clients(options: argparse.Namespace) -> str:
    storage, runs, seconds = options.stores[-1], options.runs, options.seconds
    with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as name:
        directory = Path(name)
        parts = (
            run_async(startup.run(directory, storage, keys=options.keys, runs=2 * runs + 1)),
            run_async(locks.run(directory, storage, runs=min(runs, 3), seconds=seconds)),
            run_async(crowd.run(directory, storage, clients=options.clients, seconds=2 * seconds)),
        )
    return "\n\n".join(parts)


PARTS = {
    "storage": _storage,
    "groups": _groups,
    "machines": _machines,
    "snapshots": _snapshots,
    "clients": _clients,
}


def _draw_chart(contestants: Sequence[Contestant], results: Results) -> None:
    names = [each.name for each in contestants]
    if any((name, load) not in results for name in names for load in (1, CHART_LOAD)):
        print(
            f"chart not updated: it needs all systems at 1 and {CHART_LOAD} outstanding",
            file=sys.stderr,
        )
        return
    throughput = {name: summarize(results[name, CHART_LOAD]).rate for name in names}
    latency = {name: summarize(results[name, 1]).p50 for name in names}
    draw(DOCS / "images" / "benchmark.svg", throughput, latency, CHART_LOAD)


def _machine() -> str:
    done = datetime.now(UTC).date().isoformat()
    return (
        f"Measured {done} on {platform.system()} {platform.machine()}, {os.cpu_count()} cores, "
        f"Python {platform.python_version()}."
    )


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
