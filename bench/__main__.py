"""``make bench``: measures whole applications, servers, storage backends and single features.

``make bench ARGS="--only applications --runs 1 --seconds 1"`` is a quick look. Each part imports
its own modules, so it runs without the libraries of the others.
"""

import argparse
import logging
import os
import platform
import sys
import tempfile
import tomllib
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from bench.groups.system import System, Workload
from bench.report import DETAILS, DOCS, IMAGES, RESULTS, ROOT, Report, write

__all__ = ["main"]

STORES = ("rocksdb", "lmdb", "sqlite")
#: The workloads of three members, in the order in which they run.
WORKLOADS = {
    "put-1": Workload("put", 1),
    "put-256": Workload("put", 256),
    "put-1000": Workload("put", 1000),
    "get-1": Workload("get", 1),
    "get-256": Workload("get", 256),
    "put-4k": Workload("put", 256, 4096),
}
#: The one-way network delay of the ``delay`` part, in seconds.
DELAY = 0.001


def main(arguments: Sequence[str]) -> int:
    """Run the benchmarks and print their tables. Return 1 if a row or a measurement of mosaik failed."""
    selector = argparse.ArgumentParser(prog="make bench", add_help=False)
    selector.add_argument("--only", nargs="+", choices=PARTS, default=list(PARTS))
    parser = argparse.ArgumentParser(prog="make bench", description=__doc__, parents=[selector])
    parser.add_argument("--puts", type=int, default=3_000_000, help="length of the snapshot runs")
    parser.add_argument("--entries", type=int, default=1_000_000, help="length of the replayed log")
    parser.add_argument("--keys", type=int, default=1_000_000, help="size of `clients`")
    parser.add_argument("--core-commands", type=int, default=50_000, help="size of `core`")
    parser.add_argument("--recovery-keys", type=int, default=100_000, help="size of `recovery`")
    parser.add_argument("--clients", type=int, default=1000, help="clients connected at once")
    parser.add_argument("--processes", type=int, default=20, help="client processes in a failover")
    parser.add_argument("--runs", type=int, default=5, help="alternating runs (default 5)")
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of each measurement")
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=list(WORKLOADS))
    _add_part_options(parser, selector.parse_known_args(arguments)[0].only)
    parser.add_argument("--turn-seconds", type=float, default=2.0, help="duration of a row's turns")
    parser.add_argument(
        "--postgres",
        default=os.environ.get("MOSAIK_TEST_POSTGRES_URL"),
        metavar="URL",
        help="a server for `postgres-seq-put` and `count-vs-postgres` (default: $MOSAIK_TEST_POSTGRES_URL)",
    )
    parser.add_argument(
        "--against",
        help="the commit of `applications`, `versus-etcd`, `features` and `overload`",
    )
    parser.add_argument("--json", action="store_true", help="print JSON instead of tables")
    parser.add_argument("--stores", nargs="*", default=list(STORES))
    parser.add_argument(
        "--write",
        action="store_true",
        help="update bench/RESULTS.md, its charts and bench/details.md",
    )
    options = parser.parse_args(arguments)
    if options.write and options.against:
        parser.error("the published tables have only this tree; leave out --against or --write")
    results: dict[str, object] = {"machine": _machine()}
    has_failed = False
    for name in options.only:
        report = PARTS[name](options)
        has_failed |= report.has_failed
        text = f"{_machine()}\n\n{report.text}"
        results[name] = {"text": report.text, "details": report.details, "data": report.data}
        if not options.json:
            print(
                "\n\n".join(filter(None, [f"### {name}", text, report.details])),
                end="\n\n",
                flush=True,
            )
        if options.write:
            write(RESULTS, name, text)
            if report.details:
                write(DETAILS, name, f"{_machine()}\n\n{report.details}")
    if options.json:
        print(msgspec.json.format(msgspec.json.encode(results).decode()))
    return int(has_failed)


def _add_part_options(parser: argparse.ArgumentParser, parts: Sequence[str]) -> None:
    """Add the options whose choices come from a part's own modules, if that part is selected."""
    if "applications" in parts:
        from bench.applications.systems import SYSTEMS

        parser.add_argument(
            "--systems",
            nargs="+",
            choices=SYSTEMS,
            default=list(SYSTEMS),
            help="the systems of `applications`",
        )
    if "versus-etcd" in parts:
        from bench.groups.rows import DEFAULT_ROWS, ROWS

        parser.add_argument(
            "--rows",
            nargs="+",
            choices=ROWS,
            default=DEFAULT_ROWS,
            metavar="ROW",
            help="the rows of `versus-etcd`: %(choices)s",
        )
    if "features" in parts:
        from bench.features.catalogue import SUITES

        parser.add_argument(
            "--features",
            nargs="+",
            default=["*"],
            metavar="SUITE[/ROW]",
            help=f"patterns for the rows of `features`, whose suites are: {', '.join(SUITES)}",
        )
        parser.add_argument("--profile", action="store_true", help="profile each row of `features`")
    if "overload" in parts:
        from bench.overload.compare import ROWS as FLOODS

        parser.add_argument(
            "--floods",
            nargs="+",
            choices=FLOODS,
            default=FLOODS,
            metavar="ROW",
            help="the rows of `overload`: %(choices)s",
        )


def _applications(options: argparse.Namespace) -> Report:
    from bench.applications import bank
    from bench.applications import compare as applications
    from bench.applications.systems import SYSTEMS, add_commit
    from bench.applications.tables import details, tables
    from mosaik.cli.node.run import run_async

    compared = [name for name in options.systems if options.against and SYSTEMS[name].is_mosaik]
    earlier = [add_commit(name, options.against) for name in compared]
    measured = applications.run(
        [*options.systems, *earlier], bank.WORKLOADS, turns=options.runs, seconds=options.seconds
    )
    results = run_async(measured)
    if options.write and results.rows:
        from bench.chart import draw_applications

        draw_applications(IMAGES / "applications.svg", results.rows, _machine())
    method = f"Medians of {options.runs} turns of {options.seconds:g} s."
    has_failed = any(SYSTEMS[name].is_mosaik for name in results.failures)
    return Report(f"{method}\n\n{tables(results)}", results, has_failed, details(results.rows))


def _storage(options: argparse.Namespace) -> Report:
    from mosaik.cli.storage.bench import format_comparison, measure

    directory = Path(tempfile.gettempdir())
    comparison = measure(options.stores, directory, options.runs * options.seconds)
    text = "\n".join(["```text", *format_comparison(comparison), "```"])
    return Report(text, comparison, not comparison.stores)


def _groups(options: argparse.Namespace) -> Report:
    from bench.groups.compare import compare
    from bench.groups.on_etcd import Etcd
    from bench.groups.on_mosaik import Mosaik
    from bench.groups.tables import details, tables
    from mosaik.cli.node.run import run_async

    systems: list[System] = [*map(Mosaik, options.stores)]
    workloads = [WORKLOADS[name] for name in options.workloads]
    comparison = run_async(compare(systems, workloads, runs=options.runs, seconds=options.seconds))
    has_failed = bool(comparison.failures)
    # The part `versus-etcd` compares the rates, so etcd only fails over here.
    etcd = run_async(compare([Etcd()], [], runs=options.runs, seconds=options.seconds))
    comparison.failovers.update(etcd.failovers)
    comparison.not_run.update(etcd.not_run)
    comparison.failures.extend(etcd.failures)
    return Report(tables(comparison), comparison, has_failed, details(comparison))


def _delay(options: argparse.Namespace) -> Report:
    from bench.groups.compare import compare
    from bench.groups.on_etcd import Etcd
    from bench.groups.on_mosaik import Mosaik
    from bench.groups.tables import details, tables
    from mosaik.cli.node.run import run_async

    systems: list[System] = [Mosaik(options.stores[-1]), Etcd()]
    workloads = [WORKLOADS[name] for name in ("put-1", "put-256", "get-1")]
    comparison = run_async(
        compare(systems, workloads, runs=1, seconds=options.seconds, delay=DELAY, kill=False)
    )
    has_failed = any(each.system.startswith("mosaik") for each in comparison.failures)
    return Report(tables(comparison), comparison, has_failed, details(comparison))


def _versus_etcd(options: argparse.Namespace) -> Report:
    from bench.groups import turns
    from bench.groups.tables import turn_details, turn_tables
    from mosaik.cli.node.run import run_async

    measured = turns.run(
        options.rows,
        options.stores[-1],
        commit=options.against,
        postgres=options.postgres,
        turns=options.runs,
        seconds=options.turn_seconds,
    )
    found = run_async(measured)
    if options.write and (rows := found.against_etcd()):
        from bench.chart import draw_servers

        draw_servers(IMAGES / "versus-etcd.svg", rows)
    method = f"{options.runs} turns of {options.turn_seconds:g} s, on `{options.stores[-1]}`."
    return Report(
        f"{method}\n\n{turn_tables(found)}", found, bool(found.failures), turn_details(found)
    )


def _core(options: argparse.Namespace) -> Report:
    from bench.core.compare import run
    from mosaik.cli.node.run import run_async

    runs = min(options.runs, 3)
    return run_async(run(options.stores[-1], commands=options.core_commands, runs=runs))


def _features(options: argparse.Namespace) -> Report:
    from bench.features.catalogue import POSTGRES_VARIABLE
    from bench.features.compare import run
    from mosaik.cli.node.run import run_async

    if options.write and (options.features != ["*"] or options.profile):
        raise SystemExit("--write replaces the whole table, so leave out --features and --profile")
    os.environ[POSTGRES_VARIABLE] = options.postgres or ""
    return run_async(
        run(options.features, runs=options.runs, commit=options.against, profile=options.profile)
    )


def _snapshots(options: argparse.Namespace) -> Report:
    from bench import snapshots
    from mosaik.cli.node.run import run_async

    logging.getLogger("mosaik").setLevel(logging.ERROR)  # the client warns of each restarted node
    small, middle, large = options.puts // 10, options.puts // 3, options.puts
    runs: list[snapshots.Growth] = []
    for storage in options.stores:
        runs.append(run_async(snapshots.measure(storage, (small, middle, large), snapshots=True)))
        runs.append(run_async(snapshots.measure(storage, (middle,), snapshots=False)))
    if options.write:
        from bench.chart import draw_disk_usage

        draw_disk_usage(DOCS / "images" / "disk-usage.svg", runs)
    joined = run_async(snapshots.join_under_load(options.stores[-1], keys=middle))
    return Report.of_tables(f"{snapshots.growth_table(runs)}\n\n{joined}")


def _clients(options: argparse.Namespace) -> Report:
    from bench.clients import crowd, locks, startup
    from mosaik.cli.node.run import run_async

    storage, runs, seconds = options.stores[-1], options.runs, options.seconds
    with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as name:
        directory = Path(name)
        parts = (
            run_async(startup.run(directory, storage, keys=options.keys, runs=2 * runs + 1)),
            run_async(locks.run(directory, storage, runs=min(runs, 3), seconds=seconds)),
            run_async(crowd.run(directory, storage, clients=options.clients, seconds=2 * seconds)),
        )
    return Report.of_tables("\n\n".join(parts))


def _failover(options: argparse.Namespace) -> Report:
    from bench.clients import failover
    from mosaik.cli.node.run import run_async

    with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as name:
        measured = failover.run(
            Path(name), options.stores[-1], processes=options.processes, runs=options.runs
        )
        return Report.of_tables(run_async(measured))


def _many_groups(options: argparse.Namespace) -> Report:
    from bench import many_groups
    from mosaik.cli.node.run import run_async

    return run_async(many_groups.run(options.stores[-1], seconds=options.seconds))


def _monitoring(options: argparse.Namespace) -> Report:
    from bench import monitoring
    from mosaik.cli.node.run import run_async

    measured = monitoring.run(options.stores[-1], runs=options.runs, seconds=options.seconds)
    return Report.of_tables(run_async(measured))


def _flood(options: argparse.Namespace) -> Report:
    from bench.groups import flood
    from mosaik.cli.node.run import run_async

    measured = flood.run(options.stores[-1], runs=min(options.runs, 3), seconds=options.seconds)
    return Report.of_tables(run_async(measured))


def _backup(options: argparse.Namespace) -> Report:
    from bench import backup
    from mosaik.cli.node.run import run_async

    measured = backup.run(options.stores[-1], runs=options.runs, seconds=options.seconds)
    return Report.of_tables(run_async(measured))


def _recovery(options: argparse.Namespace) -> Report:
    from bench.recovery.compare import run
    from mosaik.cli.node.run import run_async

    measured = run(options.stores[-1], keys=options.recovery_keys, runs=options.runs)
    return Report.of_tables(run_async(measured))


def _busy(options: argparse.Namespace) -> Report:
    from bench import busy
    from mosaik.cli.node.run import run_async

    return Report.of_tables(run_async(busy.run(options.stores[-1], runs=options.runs)))


def _overload(options: argparse.Namespace) -> Report:
    from bench.overload.compare import run
    from mosaik.cli.node.run import run_async

    storage, seconds = options.stores[-1], 2 * options.seconds
    return run_async(run(storage, options.floods, seconds=seconds, commit=options.against))


def _stalls(options: argparse.Namespace) -> Report:
    from bench.stalls import compare as stalls
    from mosaik.cli.node.run import run_async

    measured = stalls.run(options.stores, runs=options.runs, entries=options.entries)
    return Report.of_tables(run_async(measured))


def _tasks(options: argparse.Namespace) -> Report:
    from bench import computing_tasks
    from mosaik.cli.node.run import run_async

    with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as name:
        return Report.of_tables(run_async(computing_tasks.run(Path(name), options.stores[-1])))


PARTS: dict[str, Callable[[argparse.Namespace], Report]] = {
    "applications": _applications,
    "versus-etcd": _versus_etcd,
    "core": _core,
    "features": _features,
    "storage": _storage,
    "groups": _groups,
    "delay": _delay,
    "snapshots": _snapshots,
    "clients": _clients,
    "failover": _failover,
    "many-groups": _many_groups,
    "monitoring": _monitoring,
    "busy": _busy,
    "overload": _overload,
    "stalls": _stalls,
    "tasks": _tasks,
    "flood": _flood,
    "backup": _backup,
    "recovery": _recovery,
}


def _machine() -> str:
    release = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    done = datetime.now(UTC).date().isoformat()
    # Distributions optimize their builds. One from pyenv, for example, is about a quarter slower.
    build = "the distribution's build" if sys.base_prefix == "/usr" else "a local build"
    return (
        f"mosaik {release}, measured {done} on {platform.system()} {platform.machine()}, "
        f"{os.cpu_count()} cores, Python {platform.python_version()} ({build})."
    )


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
