"""Formats the comparison of applications as Markdown that is also readable in a terminal."""

from __future__ import annotations

from collections.abc import Sequence

from bench.applications.compare import Results, Row
from bench.applications.systems import SYSTEMS


def tables(results: Results) -> str:
    """Return the rates, each system's guarantees, all other figures, and what went wrong."""
    parts: list[str] = []
    if results.rows:
        guarantees = [
            f"- **{SYSTEMS[name].title}** ({description}). {SYSTEMS[name].guarantees}"
            for name, description in results.descriptions.items()
        ]
        parts += [_rates(results.rows), *verdicts(results.rows)]
        parts += ["\n".join(guarantees), _details(results.rows)]
    parts += (f"{SYSTEMS[name].title}: not run: {why}." for name, why in results.not_run.items())
    for name, errors in results.failures.items():
        parts += (
            f"A turn of {SYSTEMS[name].title} failed and is left out: `{it}`" for it in errors
        )
    return "\n\n".join(parts)


def verdicts(rows: Sequence[Row]) -> list[str]:
    """Return a sentence for each configuration of mosaik, which counts the rows that it loses."""

    def losses(own: str, rival: str) -> int:
        return sum(row.medians[own].rate < row.medians[rival].rate for row in rows)

    names = list(rows[0].medians)
    rivals = [name for name in names if not SYSTEMS[name].is_mosaik]
    sentences: list[str] = []
    for own in names:
        if rivals and own not in rivals:
            counts = ", ".join(f"{losses(own, it)} to {SYSTEMS[it].title}" for it in rivals)
            sentences.append(f"Of {len(rows)} workloads, {SYSTEMS[own].title} loses {counts}.")
    return sentences


def _rates(rows: Sequence[Row]) -> str:
    lines = [["calls per second", "conditions", *(SYSTEMS[it].title for it in rows[0].medians)]]
    for row in rows:
        rates = [each.rate for each in row.medians.values()]
        cells = [f"**{rate:,.0f}**" if rate == max(rates) else f"{rate:,.0f}" for rate in rates]
        lines.append([row.workload.title, row.workload.conditions, *cells])
    return _table(lines, labels=2)


def _details(rows: Sequence[Row]) -> str:
    lines = [
        ["workload", "system", "calls/s, range", "slowest process", "p50 ms", "p99 ms", "CPU µs"]
    ]
    for row in rows:
        label = f"{row.workload.title}; {row.workload.conditions}"
        for name, each in row.medians.items():
            rates = [turn.rate for turn in row.turns[name]]
            cells = [f"{min(rates):,.0f}-{max(rates):,.0f}", f"{each.slowest_rate:,.0f}"]
            cells += [f"{each.p50_ms:.2f}", f"{each.p99_ms:.2f}", f"{each.cpu_us:,.0f}"]
            lines.append([label, SYSTEMS[name].title, *cells])
            label = ""
    return _table(lines, labels=2)


def _table(lines: Sequence[Sequence[str]], *, labels: int) -> str:
    """Align the first ``labels`` columns to the left, and the others to the right."""
    columns: list[list[str]] = []
    for number, cells in enumerate(zip(*lines, strict=True)):
        width = max(len(cell) for cell in cells)
        align = str.ljust if number < labels else str.rjust
        title, *body = (align(cell, width) for cell in cells)
        columns.append([title, align(":", width, "-"), *body])
    return "\n".join(f"| {' | '.join(line)} |" for line in zip(*columns, strict=True))
