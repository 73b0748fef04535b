"""Formats the comparison of applications as Markdown that is also readable in a terminal."""

from collections.abc import Sequence

from bench.applications.compare import Results, Row
from bench.applications.systems import SYSTEMS
from bench.report import table


def tables(results: Results) -> str:
    """Return the rates, each system's guarantees, and what went wrong."""
    parts: list[str] = []
    if results.rows:
        guarantees = [
            f"- **{SYSTEMS[name].title}** ({description}). {SYSTEMS[name].guarantees}"
            for name, description in results.descriptions.items()
        ]
        parts += [_rates(results.rows), *verdicts(results.rows), "\n".join(guarantees)]
    parts += (f"{SYSTEMS[name].title}: not run: {why}." for name, why in results.not_run.items())
    for name, errors in results.failures.items():
        parts += (
            f"A turn of {SYSTEMS[name].title} failed and is left out: `{it}`" for it in errors
        )
    return "\n\n".join(parts)


def verdicts(rows: Sequence[Row]) -> list[str]:
    """Return a sentence for each configuration of mosaik, which counts the rows that it loses."""

    def losses(own: str, rival: str) -> str:
        shared = [row.medians for row in rows if own in row.medians and rival in row.medians]
        lost = sum(each[own].rate < each[rival].rate for each in shared)
        return f"{lost} of {len(shared)} workloads to {SYSTEMS[rival].title}"

    names = systems_in(rows)
    rivals = [name for name in names if not SYSTEMS[name].is_mosaik]
    sentences: list[str] = []
    for own in names:
        if rivals and own not in rivals:
            counts = ", ".join(losses(own, it) for it in rivals)
            sentences.append(f"{SYSTEMS[own].title} loses {counts}.")
    return sentences


def systems_in(rows: Sequence[Row]) -> list[str]:
    """Return the names of the systems that have any of these rows."""
    return [*dict.fromkeys(name for row in rows for name in row.medians)]


def _rates(rows: Sequence[Row]) -> str:
    names = systems_in(rows)
    lines = [["calls per second", "conditions", *(SYSTEMS[it].title for it in names)]]
    for row in rows:
        best = max(each.rate for each in row.medians.values())
        cells = dict.fromkeys(names, "")
        for name, each in row.medians.items():
            cells[name] = f"**{best:,.0f}**" if each.rate == best else f"{each.rate:,.0f}"
        lines.append([row.workload.title, row.workload.conditions, *cells.values()])
    return table(lines, labels=2)


def details(rows: Sequence[Row]) -> str:
    """Return the table of the ranges, latencies and CPU times."""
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
    return table(lines, labels=2)
