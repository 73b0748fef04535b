"""Writes generated tables into documentation pages, and converts them for ``--json``."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

__all__ = [
    "DETAILS",
    "DOCS",
    "IMAGES",
    "RESULTS",
    "ROOT",
    "Report",
    "read",
    "table",
    "table_rows",
    "write",
]

ROOT: Final = Path(__file__).resolve().parent.parent
DOCS: Final = ROOT / "docs"
RESULTS: Final = ROOT / "bench" / "RESULTS.md"
DETAILS: Final = ROOT / "bench" / "details.md"
#: The charts that only `RESULTS` shows.
IMAGES: Final = ROOT / "bench" / "images"


class Report(NamedTuple):
    """The results of one part of the benchmark, as Markdown and as data for ``--json``.

    ``text`` goes to `RESULTS`, and ``details`` to `DETAILS`.
    """

    text: str
    data: object
    has_failed: bool = False
    details: str = ""

    @classmethod
    def of_tables(cls, text: str) -> Report:
        """Return a report whose data are the rows of the text's tables, by column title."""
        return cls(text, table_rows(text))


def table_rows(text: str) -> list[dict[str, str | float]]:
    """Return the rows of all Markdown tables in a text, each with its cells by column title."""
    rows: list[dict[str, str | float]] = []
    for block in text.split("\n\n"):
        if block.startswith("|"):
            titles, _, *lines = (line.split("|")[1:-1] for line in block.splitlines())
            names = [title.strip() for title in titles]
            if len(set(names)) < len(names):
                raise ValueError(f"two columns have the same title: {names}")
            rows += [dict(zip(names, map(_value, line), strict=True)) for line in lines]
    return rows


def _value(cell: str) -> str | float:
    try:
        return float(cell.replace(",", "").replace("**", ""))
    except ValueError:
        return cell.strip()


def table(lines: Sequence[Sequence[str]], *, labels: int) -> str:
    """Return a Markdown table whose first ``labels`` columns are aligned left, and the others right."""
    columns: list[list[str]] = []
    for number, cells in enumerate(zip(*lines, strict=True)):
        width = max(len(cell) for cell in cells)
        align = str.ljust if number < labels else str.rjust
        title, *body = (align(cell, width) for cell in cells)
        columns.append([title, align(":", width, "-"), *body])
    return "\n".join(f"| {' | '.join(line)} |" for line in zip(*columns, strict=True))


def read(page: Path, name: str) -> str:
    """Return the text that `write` has put into a page under this name."""
    rest = page.read_text().partition(f"<!-- {name}: begin -->")[2]
    return rest.partition(f"<!-- {name}: end -->")[0].strip()


def write(page: Path, name: str, text: str) -> None:
    """Replace the text between the `name: begin` and `name: end` comments of a page."""
    begin_mark, end_mark = f"<!-- {name}: begin -->", f"<!-- {name}: end -->"
    before, begin, rest = page.read_text().partition(begin_mark)
    _, end, after = rest.partition(end_mark)
    if not (begin and end):
        raise SystemExit(
            f"{page} has no place for the report: it lacks {begin_mark} and {end_mark}"
        )
    page.write_text(f"{before}{begin_mark}\n\n{text}\n\n{end_mark}{after}")
