"""`read_ahead`, which lets each stage of a pipeline handle many items in a row.

A stage that runs repeatedly stays in the processor's caches and branch predictor. Stages that alternate for
each item evict each other, and take about a third longer.
"""

import time
from collections.abc import Iterable, Iterator
from typing import Final

#: The length of a burst. It also limits the memory of the items, and the work on any that nobody takes.
_SECONDS: Final = 0.002


def read_ahead[T](items: Iterable[T]) -> Iterator[T]:
    """Yield the same items, but fetch them from ``items`` in advance, in bursts of two milliseconds.

    If ``items`` raises, all earlier items are yielded before the exception.
    """
    burst: list[T] = []
    until = time.perf_counter() + _SECONDS
    try:
        for item in items:
            burst.append(item)
            if time.perf_counter() >= until:
                yield from burst
                burst.clear()
                until = time.perf_counter() + _SECONDS
    except Exception:
        yield from burst
        raise
    yield from burst
