"""Draws the charts of the README, the manual and ``RESULTS.md``."""

from collections.abc import Mapping, Sequence
from itertools import cycle
from pathlib import Path
from typing import Any, Final

import matplotlib as mpl
from matplotlib.figure import Figure

from bench.applications.compare import Row
from bench.applications.systems import SYSTEMS
from bench.applications.tables import verdicts
from bench.groups.rows import ROWS
from bench.groups.turns import RowResult
from bench.snapshots import MIB, Growth

__all__ = ["draw_applications", "draw_disk_usage", "draw_servers", "draw_summary"]

_COLORS: Final = ("#4051b5", "#7b8794", "#c99a2e")


def draw_applications(path: Path, rows: Sequence[Row], footnote: str) -> None:
    """Write an SVG file with a panel for each workload, and in it a bar for each system's rate."""
    columns = len({row.workload.title for row in rows})
    bars = [len(row.medians) for row in rows[::columns]]
    figure: Any = Figure(figsize=(10, 1.9 + 0.24 * sum(bars)), layout="constrained")
    figure.get_layout_engine().set(hspace=0.08)
    panels = figure.subplots(len(bars), columns, sharey="row", squeeze=False, height_ratios=bars)
    for axes, row in zip(panels.flat, rows, strict=True):
        _draw_rates(axes, {SYSTEMS[name].title: each.rate for name, each in row.medians.items()})
    for axes, row in zip(panels[0], rows[:columns], strict=True):
        axes.set_title(row.workload.title, loc="left", fontsize=10, fontweight="bold")
    for axes, row in zip(panels[:, 0], rows[::columns], strict=True):
        label = row.workload.conditions.replace(", ", "\n")
        axes.set_ylabel(label, rotation=0, ha="right", va="center", fontweight="bold", labelpad=10)
    title = "A bank in three application processes: calls per second (each panel has its own scale)"
    figure.suptitle(title, x=0.005, ha="left", fontsize=11, fontweight="bold")
    caveat = (
        "PySyncObj never syncs to disk. PostgreSQL has two standbys, but no automatic failover."
    )
    legend = "mosaik node runs the member beside the application. The other blue bars embed it."
    legend += " Synchronous threads use mosaik.blocking or psycopg."
    notes = "\n".join(["", legend, *verdicts(rows), caveat, footnote])
    figure.supxlabel(notes, x=0.005, ha="left", fontsize=9.5, linespacing=1.4)
    _save(figure, path)


def draw_summary(path: Path, panels: Mapping[str, Mapping[str, float]], footnote: str) -> None:
    """Write an SVG file with four panels. ``panels`` has the rate of each system, by the panel's title."""
    figure: Any = Figure(figsize=(8.4, 3.7), layout="constrained")
    figure.get_layout_engine().set(hspace=0.1)
    grid = figure.subplots(2, 2, sharey=True)
    for axes, (title, rates) in zip(grid.flat, panels.items(), strict=True):
        _draw_rates(axes, rates)
        axes.set_title(title, loc="left", fontsize=9.5, fontweight="bold")
    title = "A bank with three replicas: calls per second (longer is faster; each panel has its own scale)"
    figure.suptitle(title, x=0.005, ha="left", fontsize=10)
    figure.supxlabel(footnote, x=0.005, ha="left", fontsize=8, color="#57606a")
    _save(figure, path)


def _draw_rates(axes: Any, by_system: Mapping[str, float]) -> None:
    rates = [*by_system.values()]
    colors = [_COLORS[0] if each.startswith("mosaik") else _COLORS[1] for each in by_system]
    bars = axes.barh([*by_system], rates, color=colors, height=0.72)
    labels = axes.bar_label(bars, fmt="{:,.0f}", padding=3, fontsize=9)
    labels[rates.index(max(rates))].set_fontweight("bold")
    axes.set(xticks=[], xlim=(0, 1.35 * max(1, *rates)), ylim=(len(rates) - 0.5, -0.5))
    axes.tick_params(length=0, labelsize=9)
    axes.spines[["top", "right", "bottom"]].set_visible(False)


def draw_servers(path: Path, rows: Mapping[str, RowResult]) -> None:
    """Write an SVG file with a bar for each row: mosaik's rate as a multiple of etcd's."""
    figure: Any = Figure(figsize=(10, 0.8 + 0.27 * len(rows)), layout="constrained")
    axes = figure.subplots()
    ratios = [row.ratios["etcd"].median for row in rows.values()]
    colors = [_COLORS[0] if ratio > 1 else _COLORS[1] for ratio in ratios]
    bars = axes.barh([ROWS[name].title for name in rows], ratios, color=colors, height=0.7)
    backdrop = {"facecolor": "white", "edgecolor": "none", "pad": 1}
    axes.bar_label(bars, fmt="%.2f", padding=4, bbox=backdrop)
    axes.axvline(1, color=_COLORS[2], linewidth=1.5)
    axes.set_xticks([1], ["etcd = 1"])
    axes.set(xlim=(0, 1.12 * max(1, *ratios)), ylim=(len(rows) - 0.4, -0.6))
    title = "mosaik's rate as a multiple of etcd's (longer is faster)"
    axes.set_title(title, loc="left", fontsize=10, fontweight="bold")
    axes.tick_params(length=0)
    axes.spines[["top", "right", "bottom"]].set_visible(False)
    for role, offset in ("mosaik", 60), ("etcd", 125):
        cells = [role, *(f"{row.results[role].rate:,.0f}/s" for row in rows.values())]
        for line, cell in enumerate(cells, -1):
            axes.annotate(
                cell,
                (1, line),
                (offset, 0),
                xycoords=("axes fraction", "data"),
                textcoords="offset points",
                ha="right",
                va="center",
                fontweight="bold" if line < 0 else "normal",
                annotation_clip=False,
            )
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
