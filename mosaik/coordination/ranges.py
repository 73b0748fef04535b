"""Assembles the result of a large read of keys, which the store returns one page at a time.

See `mosaik.machines.key_value.ranges` for the store's side.
"""

import asyncio
from collections.abc import Awaitable, Callable
from heapq import merge
from itertools import chain, islice
from typing import Final, cast

from mosaik.machines.key_value import Item, KeyValueRejected, Outcome, Page, Range
from mosaik.machines.key_value.limits import MAX_PAGE_ITEMS
from mosaik.machines.key_value.ranges import without_values

type Read = Callable[[Range], Awaitable[Page]]

_MAX_RESTARTS: Final = 2


async def read_whole[R: Page | Outcome](start: Callable[[], Awaitable[R]], read: Read) -> R:
    """Run the query ``start``, fetch its remaining pages with ``read``, and return the whole result.

    All pages are read at one revision. If that revision is no longer kept, as when another member takes over
    the read, start again, at most twice.
    """
    restarts = 0
    while True:
        first = await start()
        try:
            if isinstance(first, Page):
                return cast("R", await finish_page(read, first))
            return cast("R", await finish_outcome(read, first))
        except KeyValueRejected as error:
            if error.reason != "compacted" or restarts == _MAX_RESTARTS:
                raise
        restarts += 1


async def finish_page(read: Read, page: Page) -> Page:
    """Fetch the pages that follow ``page`` with ``read``, and return all their items as one `Page`."""
    if (request := page.rest) is None:
        return page
    steps = [page]
    while (rest := steps[-1].rest) is not None:
        await asyncio.sleep(0)  # A member may answer without yielding to its event loop.
        steps.append(await read(rest))
    count, runs = page.count or steps[1].count, [step.items for step in steps]
    if request.is_in_key_order:
        whole = tuple(chain.from_iterable(runs))
        return Page(whole, page.revision, len(whole) < count and not request.count_only, count)
    merged = islice(
        merge(*runs, key=request.order, reverse=request.descending), request.limit or None
    )
    items: list[Item] = []
    while part := list(islice(merged, MAX_PAGE_ITEMS)):
        items += without_values(part) if request.keys_only else part
        await asyncio.sleep(0)
    more = len(items) < sum(map(len, runs)) or any(step.more for step in steps)
    return Page(tuple(items), page.revision, more, count)


async def finish_outcome(read: Read, outcome: Outcome) -> Outcome:
    """Return a transaction's outcome in which every partial read result has been fetched in full."""
    results = list(outcome.results)
    for number, each in enumerate(results):
        if not isinstance(each, Page):
            results[number] = await finish_outcome(read, each)
        elif each.rest is not None:
            results[number] = await finish_page(read, each)
    return Outcome(outcome.succeeded, outcome.revision, tuple(results))
