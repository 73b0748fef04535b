"""Writes generated tables into documentation pages, between two HTML comments."""

from __future__ import annotations

from pathlib import Path
from typing import Final

__all__ = ["DOCS", "write"]

DOCS: Final = Path(__file__).resolve().parent.parent / "docs"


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
