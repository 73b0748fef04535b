"""Formats the results as Markdown."""

from collections.abc import Sequence
from itertools import groupby
from statistics import median

from bench.features.replies import Result
from bench.report import table


def summary(results: Sequence[Result]) -> str:
    """Return each suite's median ratio and its worst row, and count the rows that have no figure."""
    lines = [["suite", "worst row", "its ratio", "median ratio", "rows"]]
    ratios = {it.name: it.ratio for it in results if it.ratio}
    for suite, names in groupby(ratios, lambda name: name.partition("/")[0]):
        rows = {name.partition("/")[2]: ratios[name] for name in names}
        worst = max(rows, key=rows.__getitem__)
        figures = f"{rows[worst]:,.1f}", f"{median(rows.values()):,.1f}", str(len(rows))
        lines.append([suite, worst, *figures])
    missing = len(results) - len(ratios)
    note = f"Rows that did not run or failed, as the details explain: {missing}." if missing else ""
    return "\n\n".join(filter(None, [table(lines, labels=2) if ratios else "", note]))


def tables(results: Sequence[Result], commit: str | None) -> str:
    """Return the table of the measured rows, then what went wrong, and then the profiles."""
    lines = [["row", "baseline", "CPU ms", "baseline's CPU ms", "ratio"]]
    lines[0] += [f"CPU ms at {commit}", "gain"] if commit else []
    notes: list[str] = []
    for it in results:
        if it.seconds and it.baseline_seconds:
            times = _milliseconds(it.seconds), _milliseconds(it.baseline_seconds)
            lines.append([it.name, it.baseline, *times, f"{it.ratio:,.1f}"])
        if it.commit_seconds:
            lines[-1] += [_milliseconds(it.commit_seconds), f"{it.gain:.2f}"]
        elif it.commit_problem:
            lines[-1] += ["cannot run", "-"]
            notes.append(f"- `{it.name}` at {commit}: {it.commit_problem}")
        elif it.problem:
            notes.append(f"- `{it.name}`: {it.problem}")
    profiles = [f"`{it.name}`:\n\n```text\n{it.profile}\n```" for it in results if it.profile]
    measured = table(lines, labels=2) if lines[1:] else ""
    return "\n\n".join(filter(None, [measured, "\n".join(notes), *profiles]))


def _milliseconds(seconds: float) -> str:
    return f"{1000 * seconds:,.{3 if seconds < 0.001 else 1 if seconds < 0.1 else 0}f}"
