"""The caller's side of a read in steps; see `mosaik.machines.key_value.ranges`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from mosaik.machines.key_value import Item, Outcome, Page, Range
from mosaik.machines.key_value.limits import MAX_PAGE_ITEMS
from mosaik.machines.key_value.ranges import without_values

Read = Callable[[Range], Awaitable[Page]]


async def finish_page(read: Read, page: Page) -> Page:
    """Read the rest of a page, and return the whole result."""
    if (request := page.rest) is None:
        return page
    items, count, more, step = list(page.items), page.count, page.more, page
    while step.rest is not None:
        await asyncio.sleep(0)  # A member may answer without yielding to its event loop.
        step = await read(step.rest)
        items += step.items
        count = count or step.count  # A page that has read nothing has not counted either.
        more = step.more or (more and not request.is_in_key_order)
        if not request.is_in_key_order and 0 < request.limit < len(items):
            items, more = request.sort(items)[: request.limit], True
    if not request.is_in_key_order:
        items = request.sort(items)
    if request.keys_only and request.sort_by == "value":
        items = await _without_values(items)
    return Page(tuple(items), page.revision, more, count)


async def _without_values(items: list[Item]) -> list[Item]:
    stripped: list[Item] = []
    for start in range(0, len(items), MAX_PAGE_ITEMS):
        stripped += without_values(items[start : start + MAX_PAGE_ITEMS])
        await asyncio.sleep(0)
    return stripped


async def finish_outcome(read: Read, outcome: Outcome) -> Outcome:
    """Finish every page of a transaction's outcome."""
    results = [
        await (finish_page(read, each) if isinstance(each, Page) else finish_outcome(read, each))
        for each in outcome.results
    ]
    return replace(outcome, results=tuple(results))
