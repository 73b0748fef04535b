"""A failure with any number of calls, without processes.

``python -m tests.testing.report.staged`` regenerates the guide's picture from it.
"""

import asyncio
import io
from random import Random

from PIL import Image

from bench.browser import chromium
from mosaik.testing.report.evidence import Evidence, ShownCall
from mosaik.testing.report.page import format_page
from mosaik.testing.report.timeline import Event
from tests.docs.pages import DOCS

NODES = ["node-1", "node-2", "node-3"]
EVENTS = [
    *(Event(0, node, "role", "starting", "started") for node in NODES),
    Event(1, "node-1", "role", "leader", "leader in term 1"),
    *(Event(1, node, "role", "follower", "") for node in NODES[1:]),
    Event(2, "node-3", "disk", "disk full", "disk full"),
    Event(3.2, "node-3", "disk", "", "disk healed"),
    Event(4, "node-1", "role", "down", "killed"),
    Event(5, "node-2", "role", "leader", "leader in term 2"),
    Event(5.5, "node-1", "role", "starting", "restarted"),
    Event(6.7, "node-1", "role", "follower", ""),
    Event(7.5, "node-3", "pause", "paused", "paused"),
    Event(9, "node-3", "pause", "", "resumed"),
]


def staged_failure(count: int) -> Evidence:
    """Return a run of `count` calls, in which the last one before a kill is lost."""
    random = Random(1)
    times = sorted(random.uniform(1, 9) for _ in range(count - 1))
    lost = max(each for each in times if each < 4)
    calls = [ShownCall(4, 5, "unknown", "Bank.pay('bank', 'ann', 1) -> OutcomeUnknown", False)]
    for number, time in enumerate(times, 1):
        began = time if time < 4 else time + 1
        text = f"Bank.pay('bank', 'ann', 1) -> {-number} (entry {number})"
        calls.append(ShownCall(began, began + 0.001, "acknowledged", text, time == lost))
    return Evidence(
        setup="Store: python://?class=journal:Journal  Machine: bank:Bank",
        failure=f"AcknowledgedCommandLost: node-1 lacks 1 of {len(times)} acknowledged commands",
        errors={node: [] for node in NODES},
        advice=[],
        events=EVENTS,
        calls=sorted(calls),
        duration=10,
    )


async def _write_picture() -> None:
    async with chromium() as browser:
        page = await browser.new_page(viewport={"width": 900, "height": 450})
        title = "test_crashes.py::test_no_payment_is_lost"
        await page.set_content(format_page(staged_failure(20_000), title))
        image = Image.open(io.BytesIO(await page.screenshot())).convert("RGB")
    small = image.quantize(128, Image.Quantize.MAXCOVERAGE, kmeans=1)
    small.save(DOCS / "images" / "timeline.png", optimize=True)


if __name__ == "__main__":
    asyncio.run(_write_picture())
