"""Formats a comparison as Markdown, with one table per workload."""

from __future__ import annotations

from collections import Counter
from itertools import groupby
from statistics import median

from bench.groups.compare import Comparison, Result
from bench.groups.system import Workload

__all__ = ["describe", "tables"]

_OPERATIONS = {
    "put": "Puts",
    "get": "Linearizable reads",
    "call": "Puts to a typed `Machine`",
    "handle": "Puts through `KV`",
    "lock": "Acquisitions of one lock",
}
_HEAD = (
    "| system | per second (median, range) | of etcd | p50 ms | of etcd | p99 ms | "
    "members' CPU µs | client's CPU µs | member MiB |\n|---|--:|--:|--:|--:|--:|--:|--:|--:|"
)


def describe(workload: Workload) -> str:
    """Return a title such as ``Puts, 256 in flight``."""
    name = _OPERATIONS[workload.operation]
    size = f" of {workload.value_size // 1024} KiB" if workload.value_size >= 1024 else ""
    count = "one at a time" if workload.outstanding == 1 else f"{workload.outstanding:,} in flight"
    return f"{name}{size}, {count}"


def tables(comparison: Comparison) -> str:
    """Return the tables, and a line for each system that did not run or measurement that failed."""
    parts = [f"{name}: not run: {reason}." for name, reason in comparison.not_run.items()]
    for workload, group in groupby(comparison.results, lambda each: each.workload):
        results = list(group)
        etcd = next((each for each in results if each.system.startswith("etcd")), None)
        rows = [_row(each, etcd) for each in results]
        parts += [f"**{describe(workload)}**", "\n".join([_HEAD, *rows])]
    if comparison.failovers:
        rows = [
            f"| {name} | {median(times):.2f} ({min(times):.2f}-{max(times):.2f}) |"
            for name, times in comparison.failovers.items()
        ]
        head = "| system | seconds to the next write (median, range) |\n|---|--:|"
        parts += ["**Failover**", "\n".join([head, *rows])]
    failures = [
        f"- {each.system}. {describe(each.workload) if each.workload else 'Failover'}: "
        f"`{each.error}` in {count} of its runs."
        for each, count in Counter(comparison.failures).items()
    ]
    if failures:
        parts += ["**Failed measurements**, which the medians leave out", "\n".join(failures)]
    return "\n\n".join(parts)


def _row(result: Result, etcd: Result | None) -> str:
    failed = f", {result.failed} failed" if result.failed else ""
    cells = (
        result.system,
        f"{result.rate:,.0f} ({min(result.rates):,.0f}-{max(result.rates):,.0f}){failed}",
        f"{result.rate / etcd.rate:.2f}" if etcd else "",
        f"{result.p50_ms:.2f}",
        f"{result.p50_ms / etcd.p50_ms:.2f}" if etcd else "",
        f"{result.p99_ms:.2f}",
        f"{result.members_cpu_us:,.0f}",
        f"{result.client_cpu_us:,.0f}",
        f"{result.resident_mib:,.0f}",
    )
    return f"| {' | '.join(cells)} |"
