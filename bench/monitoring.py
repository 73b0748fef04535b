"""The cost of monitoring: a group that is scraped and has its dashboard open, against one without."""

import asyncio
import tempfile
import time
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import cycle
from pathlib import Path
from statistics import median
from typing import Final
from urllib.request import ProxyHandler, build_opener

from playwright.async_api import Page

from bench.alternation import alternate
from bench.browser import chromium, cpu_seconds, find_chromium
from bench.groups.compare import Measurement, measure
from bench.groups.on_mosaik import Mosaik, monitoring_url
from bench.groups.relay import routes
from bench.groups.system import Workload
from bench.report import table

__all__ = ["run"]

_WORKLOAD: Final = Workload("put", 256)
#: Seconds between two scrapes of a node. Prometheus is usually set to 15 or more.
_SCRAPE_INTERVAL: Final = 5.0
#: Seconds between two polls of the dashboard.
_POLL_INTERVAL: Final = 1.0


async def run(storage: str, *, runs: int, seconds: float) -> str:
    """Measure both groups in ``runs`` pairs, and return a table and a description of the setup."""
    browser_shares: list[float] = []
    async with AsyncExitStack() as stack:
        browser = await stack.enter_async_context(chromium()) if find_chromium() else None
        # A new window keeps the browser busy for seconds, so one window stays open for all runs.
        page = await browser.new_page() if browser else None
        plain = await stack.enter_async_context(_started(Mosaik(storage)))
        watched = await stack.enter_async_context(_started(Mosaik(storage, monitoring=True)))

        async def take_turn(system: Mosaik) -> Measurement:
            if system is plain:
                return await measure(plain, _WORKLOAD, seconds)
            async with _watching(watched, page, browser_shares):
                return await measure(watched, _WORKLOAD, seconds)

        off, on = await alternate((plain, watched), take_turn, runs)
        if browser is None:
            dashboard = "Chromium is not installed, so a script made the dashboard's requests."
        else:
            dashboard = (
                f"The leader's dashboard was open in headless Chromium {browser.version} on the "
                f"same machine, which used {median(browser_shares):.1%} of a core."
            )
    ratios = [one.sample.rate / other.sample.rate for one, other in zip(on, off, strict=True)]
    title = f"{storage}, {_WORKLOAD.outstanding} puts in flight"
    lines = [
        [title, "puts/s", "p99 ms", "members' CPU µs per put", "ratio"],
        _row("without the monitoring endpoint", off, 1.0),
        _row("scraped, with a dashboard open", on, median(ratios)),
    ]
    note = (
        f"The ratio is the median of {runs} pairs of runs, which ranged from {min(ratios):.2f} "
        f"to {max(ratios):.2f}. Each node was scraped every {_SCRAPE_INTERVAL:g} s. {dashboard}"
    )
    return "\n\n".join([table(lines, labels=1), note])


@asynccontextmanager
async def _started(system: Mosaik) -> AsyncGenerator[Mosaik]:
    with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as directory:
        async with routes(Path(directory), 0.0) as addresses:
            try:
                await system.start(Path(directory, "data"), addresses)
                await measure(
                    system, _WORKLOAD, 1.0
                )  # The first run grows the state and the store.
                yield system
            finally:
                await system.stop()


@asynccontextmanager
async def _watching(
    system: Mosaik, page: Page | None, browser_shares: list[float]
) -> AsyncGenerator[None]:
    """Scrape all nodes and keep the leader's dashboard open. Record the browser's share of a core."""
    leader = monitoring_url(await system.cluster.leader())
    async with AsyncExitStack() as stack:
        targets = [f"{monitoring_url(node)}/metrics" for node in system.cluster]
        await stack.enter_async_context(_fetching(targets, _SCRAPE_INTERVAL))
        if page is None:
            await stack.enter_async_context(_fetching([f"{leader}/dashboard/data"], _POLL_INTERVAL))
            yield
            return
        stack.push_async_callback(page.goto, "about:blank")
        await page.goto(leader)
        await page.wait_for_selector("#members tr")
        started_at, used = time.monotonic(), await cpu_seconds(page)
        yield
        browser_shares.append((await cpu_seconds(page) - used) / (time.monotonic() - started_at))
        assert await page.locator("body.stale").count() == 0, "the dashboard got no answer"


@asynccontextmanager
async def _fetching(urls: Sequence[str], interval: float) -> AsyncGenerator[None]:
    """Fetch each URL once per interval, evenly spread. A failed request fails the benchmark."""
    opener = build_opener(ProxyHandler({}))

    def fetch(url: str) -> None:
        with opener.open(url, timeout=10) as response:
            response.read()

    async def repeat() -> None:
        for url in cycle(urls):
            await asyncio.gather(asyncio.to_thread(fetch, url), asyncio.sleep(interval / len(urls)))

    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(repeat())
        yield
        task.cancel()


def _row(name: str, runs: Sequence[Measurement], ratio: float) -> list[str]:
    rate = median(each.sample.rate for each in runs)
    p99 = median(each.sample.p99 for each in runs)
    cpu = median(1e6 * each.members_cpu / each.sample.completed for each in runs)
    return [name, f"{rate:,.0f}", f"{p99:.1f}", f"{cpu:.1f}", f"{ratio:.3f}"]
