"""Draws the charts of the README and the documentation."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import cycle
from pathlib import Path
from typing import Any, Final

import matplotlib as mpl
from matplotlib.figure import Figure

from bench.groups.compare import Result
from bench.groups.tables import describe
from bench.snapshots import MIB, Growth

__all__ = ["draw", "draw_disk_usage"]

_COLORS: Final = ("#4051b5", "#7b8794", "#c99a2e")


def draw(path: Path, results: Sequence[Result]) -> None:
    """Write an SVG file with a bar chart for each workload of the results."""
    workloads = list(dict.fromkeys(each.workload for each in results))
    systems = list(dict.fromkeys(each.system for each in results))
    figure: Any = Figure(figsize=(10, 1.7), layout="constrained")
    panels = figure.subplots(1, len(workloads), sharey=True, squeeze=False)[0]
    for axes, workload in zip(panels, workloads, strict=True):
        is_latency = workload.outstanding == 1
        values = {
            each.system: each.p50_ms if is_latency else each.rate
            for each in results
            if each.workload == workload
        }
        label = "{:.2f} ms" if is_latency else "{:,.0f}/s"
        bars = [values.get(name, 0) for name in systems]
        labels = [label.format(bar) if bar else "no result" for bar in bars]
        _bars(axes, describe(workload), dict(zip(systems, bars, strict=True)), labels)
    panels[0].invert_yaxis()
    _save(figure, path)


def draw_disk_usage(path: Path, runs: Sequence[Growth]) -> None:
    """Write an SVG file with each run's disk usage by the number of puts."""
    figure: Any = Figure(figsize=(8, 3), layout="constrained")
    axes = figure.subplots()
    colors = dict(zip(dict.fromkeys(run.storage for run in runs), cycle(_COLORS)))
    for run in runs:
        puts = sorted(run.disk)
        axes.plot(
            [each / 1e6 for each in puts],
            [run.disk[each] / MIB for each in puts],
            color=colors[run.storage],
            linestyle="-" if run.snapshots else "--",
            linewidth=1.2,
            label=run.storage if run.snapshots else f"{run.storage}, snapshots off",
        )
    axes.set(xlabel="Millions of puts on 10,000 keys", ylabel="Data directory, MiB")
    axes.set(xlim=(0, None), ylim=(0, None))
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(frameon=False, loc="upper right")
    _save(figure, path)


def _save(figure: Any, path: Path) -> None:
    # Keep text as text, and keep the file identical for identical numbers.
    mpl.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "mosaik"})
    figure.savefig(path, metadata={"Date": None, "Creator": None})


def _bars(axes: Any, title: str, values: Mapping[str, float], labels: list[str]) -> None:
    bars = axes.barh(list(values), list(values.values()), color=_COLORS, height=0.7)
    axes.bar_label(bars, labels, padding=4)
    axes.set_title(title, loc="left", fontsize=10, fontweight="bold")
    axes.set_xticks([])
    axes.margins(x=0.35)
    axes.tick_params(length=0)
    axes.spines[["top", "right", "bottom"]].set_visible(False)
