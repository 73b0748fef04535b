"""Starts the system's Chromium, for the dashboard's benchmark, screenshot and tests."""

import shutil
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Any, cast

from playwright.async_api import Browser, Page, async_playwright

__all__ = ["chromium", "cpu_seconds", "find_chromium"]


def find_chromium() -> str | None:
    """Return the path of Chromium or Chrome, or None if neither is on the PATH."""
    names = ("chromium", "chromium-browser", "google-chrome")
    return next(filter(None, map(shutil.which, names)), None)


@asynccontextmanager
async def chromium() -> AsyncGenerator[Browser]:
    """Yield a headless browser. Check `find_chromium` first."""
    async with (
        async_playwright() as playwright,
        await playwright.chromium.launch(
            executable_path=find_chromium(), args=["--disable-gpu", "--disable-quic"]
        ) as browser,
    ):
        yield browser


async def cpu_seconds(page: Page) -> float:
    """Return the CPU time that the running processes of a page's browser have used."""
    browser = page.context.browser
    assert browser is not None
    session = await browser.new_browser_cdp_session()
    reply = cast("dict[str, Any]", await session.send("SystemInfo.getProcessInfo"))  # pyright: ignore[reportUnknownMemberType]  # playwright uses a bare dict
    await session.detach()
    return float(sum(each["cpuTime"] for each in reply["processInfo"]))
