"""Reporting a failure: the entry point for the pytest plugin and for `Cluster`."""

import asyncio
import sys
from itertools import count

from mosaik._util.urls import mask_urls_in
from mosaik.testing.report.evidence import gather
from mosaik.testing.report.page import format_page
from mosaik.testing.report.text import format_text
from mosaik.testing.report.timeline import Timeline


async def note_report(timeline: Timeline, error: Exception) -> None:
    """Add the report to an exception, unless the pytest plugin will show it."""
    if "mosaik.pytest_plugin" not in sys.modules:
        error.add_note(await asyncio.to_thread(report_failure, timeline, error))


def report_failure(timeline: Timeline, error: BaseException, title: str = "Crash test") -> str:
    """Write the HTML report into the cluster's directory, and return the report as text. It never raises."""
    lines = [f"Logs: {timeline.directory}"]
    try:
        evidence = gather(timeline, error)
        lines.insert(0, f"{format_text(evidence)}\n")
        # Several tests may share a cluster.
        paths = (timeline.directory / f"timeline-{number}.html" for number in count(1))
        page = next(path for path in paths if not path.exists())
        page.write_text(format_page(evidence, mask_urls_in(title)), encoding="utf-8")
        lines.append(f"Timeline: {page.absolute().as_uri()}")
    except Exception as problem:  # noqa: BLE001 - it must not replace the test's own failure
        lines.append(f"This report is incomplete: {mask_urls_in(repr(problem))}")
    return "\n".join(lines)
