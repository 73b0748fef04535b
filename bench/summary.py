"""``python -m bench.summary`` makes the README's ratios and chart from the results in ``RESULTS.md``.

It measures nothing, so they always agree with the table "Whole applications".
"""

from pathlib import Path
from typing import Final

from bench.chart import draw_summary
from bench.report import DOCS, RESULTS, ROOT, read, table, table_rows, write

__all__ = ["PICTURE", "draw", "ratios"]

PICTURE: Final = DOCS / "images" / "summary.svg"

#: The title of each panel, and the first two cells of its row in the table.
_PANELS: Final = {
    "Transfers, 3 callers": ("Transfers, 10,000 accounts", "3 x 1 callers, idle loop"),
    "Transfers among only 10 accounts, 48 callers": (
        "Transfers, 10 accounts",
        "3 x 16 callers, idle loop",
    ),
    "95% reads, 48 callers": ("95% reads, 5% transfers", "3 x 16 callers, idle loop"),
    "Transfers on a busy event loop, 48 callers": (
        "Transfers, 10,000 accounts",
        "3 x 16 callers, loop 80% busy",
    ),
}
#: The label of each bar, and its column in the table.
_BARS: Final = {
    "mosaik, embedded": "mosaik",
    "mosaik, own process": "mosaik node",
    "PostgreSQL": "PostgreSQL",
    "etcd": "etcd",
    "PySyncObj (no fsync)": "PySyncObj",
}


def _rates() -> dict[tuple[object, object], dict[str, float]]:
    """Return the calls per second of each bar, in each row that has measured all of them."""
    return {
        (row["calls per second"], row["conditions"]): {
            label: float(row[column]) for label, column in _BARS.items()
        }
        for row in table_rows(read(RESULTS, "applications"))
        if all(row.get(column) for column in _BARS.values())
    }


def ratios() -> str:
    """Return a Markdown table of an embedded member's rate as a multiple of each peer's."""
    peers = [label for label in _BARS if not label.startswith("mosaik")]
    found = {
        cells: [rates["mosaik, embedded"] / rates[peer] for peer in peers]
        for cells, rates in _rates().items()
    }
    lost = [str(sum(it < 1 for it in column)) for column in zip(*found.values(), strict=True)]
    lines = [
        ["mosaik's rate as a multiple of", *peers],
        *([title, *map(_times, found[cells])] for title, cells in _PANELS.items()),
        [f"Workloads that mosaik loses, of all {len(found)}", *lost],
    ]
    return table(lines, labels=1)


def _times(ratio: float) -> str:
    return f"{ratio:.2f}" if ratio < 1 else f"**{ratio:.1f}**"


def draw(path: Path = PICTURE) -> None:
    """Write the chart as an SVG file. The recorded table must have a column for each bar."""
    rates, machine = _rates(), read(RESULTS, "applications").splitlines()[0]
    panels = {title: rates[cells] for title, cells in _PANELS.items()}
    draw_summary(path, panels, f"All processes share one machine and its disk.\n{machine}")


if __name__ == "__main__":
    draw()
    write(ROOT / "README.md", "ratios", ratios())
