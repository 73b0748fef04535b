"""Formats the comparisons of systems as Markdown."""

from collections import Counter
from collections.abc import Iterable
from itertools import groupby
from statistics import geometric_mean, median

from bench.groups.compare import Comparison, Result
from bench.groups.rows import ROWS
from bench.groups.system import Workload
from bench.groups.turns import Turns
from bench.report import table

__all__ = ["describe", "details", "tables", "turn_details", "turn_tables"]

_OPERATIONS = {"put": "Puts", "get": "Linearizable reads"}
_RESOURCES = ("members' CPU µs", "client's CPU µs", "member MiB")


def describe(workload: Workload) -> str:
    """Return a title such as ``Puts, 256 in flight``."""
    name = _OPERATIONS[workload.operation]
    size = f" of {workload.value_size // 1024} KiB" if workload.value_size >= 1024 else ""
    count = "one at a time" if workload.outstanding == 1 else f"{workload.outstanding:,} in flight"
    return f"{name}{size}, {count}"


def tables(comparison: Comparison) -> str:
    """Return the rates, and a line for each system that did not run or measurement that failed."""
    parts = [f"{name}: not run: {reason}." for name, reason in comparison.not_run.items()]
    systems = [*dict.fromkeys(each.system for each in comparison.results)]
    rates = [["calls per second", *systems]]
    for workload, group in groupby(comparison.results, lambda each: each.workload):
        cells = {each.system: _rate(each) for each in group}
        rates.append([describe(workload), *(cells.get(each, "") for each in systems)])
    if systems:
        parts.append(table(rates, labels=1))
    if comparison.failovers:
        rows = [
            [name, f"{median(times):.2f} ({min(times):.2f}-{max(times):.2f})"]
            for name, times in comparison.failovers.items()
        ]
        titles = ["failover", "seconds to the next write (median, range)"]
        parts.append(table([titles, *rows], labels=1))
    failures = [
        f"- {each.system}. {describe(each.workload) if each.workload else 'Failover'}: "
        f"`{each.error}` in {count} of its runs."
        for each, count in Counter(comparison.failures).items()
    ]
    if failures:
        parts += ["**Failed measurements**, which the medians leave out", "\n".join(failures)]
    return "\n\n".join(parts)


def details(comparison: Comparison) -> str:
    """Return the table of the ranges, latencies, CPU times and memory."""
    return _figures((describe(each.workload), each) for each in comparison.results)


def turn_tables(turns: Turns) -> str:
    """Return the table of this tree's ratios, and what went wrong."""
    rivals = {role: row.results[role].system for row in turns.rows.values() for role in row.ratios}
    ratios = [["row", "workload", "per second", *(f"of {it} (range)" for it in rivals.values())]]
    for name, row in turns.rows.items():
        cells = [f"`{name}`", ROWS[name].title, f"{row.results['mosaik'].rate:,.0f}"]
        cells += (
            f"{it.median:.2f} ({it.lowest:.2f}-{it.highest:.2f})" if it else ""
            for it in map(row.ratios.get, rivals)
        )
        ratios.append(cells)
    parts = [table(ratios, labels=2)]
    if of_etcd := [row.ratios["etcd"].median for row in turns.against_etcd().values()]:
        parts.append(
            f"With a local log, mosaik is ahead of etcd in {sum(it > 1 for it in of_etcd)} of "
            f"{len(of_etcd)} rows. The geometric mean of its ratios is {geometric_mean(of_etcd):.2f}.",
        )
    parts += (f"{name}: not run: {reason}." for name, reason in turns.not_run.items())
    parts += (f"Failed: `{failure}`" for failure in turns.failures)
    return "\n\n".join(parts)


def turn_details(turns: Turns) -> str:
    """Return the table of every system's ranges, latencies, CPU times and memory."""
    return _figures(
        (f"`{name}`", each) for name, row in turns.rows.items() for each in row.results.values()
    )


def _rate(result: Result) -> str:
    return f"{result.rate:,.0f}" + (f", {result.failed} failed" if result.failed else "")


def _figures(results: Iterable[tuple[str, Result]]) -> str:
    rows = [
        [
            label,
            it.system,
            f"{min(it.rates):,.0f}-{max(it.rates):,.0f}",
            f"{it.p50_ms:.2f}",
            f"{it.p99_ms:.2f}",
            f"{it.members_cpu_us:,.1f}",
            f"{it.client_cpu_us:,.1f}",
            f"{it.resident_mib:,.0f}",
        ]
        for label, it in results
    ]
    titles = ["workload", "system", "per second, range", "p50 ms", "p99 ms", *_RESOURCES]
    return table([titles, *rows], labels=2)
