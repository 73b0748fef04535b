"""Draws the README's chart of throughput and latency."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import matplotlib as mpl
from matplotlib.figure import Figure

__all__ = ["draw"]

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
    # Keep text as text, and keep the file identical for identical numbers.
    mpl.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "mosaik"})
    figure: Any = Figure(figsize=(9, 1.7), layout="constrained")
    left, right = figure.subplots(1, 2, sharey=True)
    _bars(left, f"Writes per second, {load} in flight", throughput, "{:,.0f}")
    _bars(right, "Median latency, one write in flight", latency, "{:.1f} ms")
    left.invert_yaxis()
    figure.savefig(path, metadata={"Date": None, "Creator": None})


def _bars(axes: Any, title: str, values: Mapping[str, float], label: str) -> None:
    bars = axes.barh(list(values), list(values.values()), color=_COLORS, height=0.7)
    axes.bar_label(bars, fmt=label, padding=4)
    axes.set_title(title, loc="left", fontsize=10, fontweight="bold")
    axes.set_xticks([])
    axes.margins(x=0.2)
    axes.tick_params(length=0)
    axes.spines[["top", "right", "bottom"]].set_visible(False)
