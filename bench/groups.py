"""Compares three-member systems under load, in alternating runs, by median and range."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from bench.contestant import Contestant, NotRun
from bench.load import Sample, summarize

__all__ = ["compare", "table"]

#: The samples, by system name and number of commands in flight.
Results = dict[tuple[str, int], list[Sample]]


async def compare(
    contestants: Sequence[Contestant], outstanding: Sequence[int], *, runs: int, seconds: float
) -> tuple[Results, dict[str, str]]:
    """Measure each system in turn, ``runs`` times.

    Returns:
        The samples, and the reason for each system that could not run.
    """
    results: Results = {}
    not_run: dict[str, str] = {}
    for number in range(runs):
        for contestant in contestants:
            if contestant.name in not_run:
                continue
            with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as directory:
                try:
                    await contestant.start(Path(directory, "data"))
                    for count in outstanding:
                        sample = await contestant.measure(count, seconds, 1.0)
                        results.setdefault((contestant.name, count), []).append(sample)
                        _log(
                            f"run {number + 1}/{runs}: {contestant.name}, {count}: {sample.rate:.0f}/s"
                        )
                except NotRun as reason:
                    not_run[contestant.name] = str(reason)
                finally:
                    await contestant.stop()
    return results, not_run


def table(
    contestants: Sequence[Contestant],
    outstanding: Sequence[int],
    results: Results,
    not_run: dict[str, str],
) -> str:
    """Format the results as a Markdown table. Each row states its measurement conditions."""
    lines = [
        (
            "| system | in flight | commands/s (median, range) | p50 ms | p99 ms | sync | "
            "client | payload |"
        ),
        "|---|---|---|---|---|---|---|---|",
    ]
    for count in outstanding:
        for system in contestants:
            samples = results.get((system.name, count))
            conditions = f"{system.sync} | {system.client} | {system.payload}"
            if not samples:
                reason = not_run.get(system.name, "")
                lines.append(f"| {system.name} | {count} | not run: {reason} | | | {conditions} |")
                continue
            stats = summarize(samples)
            failed = f", {stats.failed} failed" if stats.failed else ""
            rate = f"{stats.rate:,.0f} ({stats.low:,.0f}-{stats.high:,.0f}){failed}"
            lines.append(
                f"| {system.name} | {count} | {rate} | {stats.p50:.2f} | {stats.p99:.2f} | {conditions} |"
            )
    return "\n".join(lines)


def _log(text: str) -> None:
    print(text, file=sys.stderr, flush=True)
