"""The HTML timeline, in Chromium."""

import pytest

from bench.browser import chromium, find_chromium
from mosaik.testing.report.page import format_page
from tests.testing.report.staged import staged_failure


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.skipif(find_chromium() is None, reason="Chromium is not installed")
async def test_page_with_few_or_many_calls_leads_to_the_offending_one_offline() -> None:
    title = "</script><img src=http://127.0.0.1:1/>"
    unexpected: list[object] = []
    async with chromium() as browser:
        for count in (5, 20_000):
            page = await browser.new_page()
            page.on("request", lambda request: unexpected.append(request.url))
            page.on("pageerror", lambda error: unexpected.append(error.message))
            evidence = staged_failure(count)
            await page.set_content(format_page(evidence, title))
            assert await page.inner_text("h1") == title
            assert await page.locator("rect.leader").count() == 2
            assert await page.locator("rect.fault").count() == 2
            assert await page.locator("rect").count() < 1000
            await page.click("#next")
            (lost,) = (call.text for call in evidence.calls if call.is_offending)
            assert lost in await page.locator("#chart text").all_text_contents()
            assert lost in await page.inner_text("tr.offending")
    assert not unexpected
