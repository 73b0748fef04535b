"""``python -m bench.summary`` draws the README's chart from the results that ``RESULTS.md`` records.

It measures nothing, so the chart always agrees with the table "Whole applications".
"""

from pathlib import Path
from typing import Final

from bench.chart import draw_summary
from bench.report import DOCS, RESULTS, read, table_rows

__all__ = ["PICTURE", "draw"]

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


def draw(path: Path = PICTURE) -> None:
    """Write the chart as an SVG file. The recorded table must have a column for each bar."""
    text = read(RESULTS, "applications")
    rows = {(it.get("calls per second"), it.get("conditions")): it for it in table_rows(text)}
    panels = {
        title: {label: float(rows[cells][column]) for label, column in _BARS.items()}
        for title, cells in _PANELS.items()
    }
    machine = text.splitlines()[0]
    draw_summary(path, panels, f"All processes share one machine and its disk.\n{machine}")


if __name__ == "__main__":
    draw()
