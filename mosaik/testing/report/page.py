"""Formats the report of a failed crash test as a self-contained HTML file.

The script in ``page.html`` draws the report.
"""

import json
from importlib.resources import files

from mosaik.testing.report.evidence import Evidence


def format_page(evidence: Evidence, title: str) -> str:
    """Return the HTML of the report."""
    data = json.dumps({"title": title, **evidence._asdict()}, separators=(",", ":"))
    template = files("mosaik.testing.report").joinpath("page.html").read_text(encoding="utf-8")
    # A recorded value may contain "</script>".
    return template.replace("EVIDENCE", data.replace("<", "\\u003c"))
