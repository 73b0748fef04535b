"""Formats the results as Markdown."""

from collections.abc import Sequence

from bench.features.replies import Result
from bench.report import table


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
