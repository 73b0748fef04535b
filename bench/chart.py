"""Draws the charts of the README and the documentation."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import cycle
from pathlib import Path
from typing import Any, Final

import matplotlib as mpl
from matplotlib.figure import Figure

from bench.snapshots import MIB, Growth

__all__ = ["draw", "draw_disk_usage"]

_COLORS: Final = ("#4051b5", "#7b8794", "#c99a2e")


def draw(
    path: Path, throughput: Mapping[str, float], latency: Mapping[str, float], load: int
) -> None:
    """Write an SVG file with two bar charts.

    Args:
        path: The file to write.
        throughput: Commands per second by system, with `load` commands in flight.
        latency: The median latency in milliseconds by system, with one command in flight.
        load: The number of commands in flight for `throughput`.
    """
    figure: Any = Figure(figsize=(9, 1.7), layout="constrained")
    left, right = figure.subplots(1, 2, sharey=True)
    _bars(left, f"Writes per second, {load} in flight", throughput, "{:,.0f}")
    _bars(right, "Median latency, one write in flight", latency, "{:.1f} ms")
    left.invert_yaxis()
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


def _bars(axes: Any, title: str, values: Mapping[str, float], label: str) -> None:
    bars = axes.barh(list(values), list(values.values()), color=_COLORS, height=0.7)
    axes.bar_label(bars, fmt=label, padding=4)
    axes.set_title(title, loc="left", fontsize=10, fontweight="bold")
    axes.set_xticks([])
    axes.margins(x=0.2)
    axes.tick_params(length=0)
    axes.spines[["top", "right", "bottom"]].set_visible(False)
