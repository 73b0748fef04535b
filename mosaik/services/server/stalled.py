"""The queries of clients that have stalled this member, so that it does not run them again.

The time limit cannot interrupt a sleep, or a loop that touches no row. The client then takes the silent
member for dead, and sends the query to the next one. Without this memory, one query would stall the members
in turn, and depose each leader, until its timeout. With it, the query fails when it comes back to a member.
"""

import time
from collections.abc import Hashable
from typing import Final, NamedTuple

from mosaik.errors import TimeLimitExceeded

#: The most queries that are remembered. Each takes about 300 bytes.
_MAX_QUERIES: Final = 256
#: Seconds for which a query is remembered after its end. A retry passes all other members well within them.
_EXPIRY: Final = 60.0


class _Stall(NamedTuple):
    seconds: float
    expires: float


class StalledQueries:
    """The client queries that have lately blocked this member, so that their retries can be refused.

    A retry has the same client, call id and payload. A new call has another id, and is not refused.
    """

    def __init__(self) -> None:
        #: Oldest first.
        self.calls: Final[dict[tuple[Hashable, int, int], _Stall]] = {}

    def add(self, client: Hashable, id_: int, payload: bytes, seconds: float) -> None:
        self.calls[client, id_, hash(payload)] = _Stall(seconds, time.monotonic() + _EXPIRY)
        if len(self.calls) > _MAX_QUERIES:
            del self.calls[next(iter(self.calls))]

    def refuse_retry(self, client: Hashable, id_: int, payload: bytes) -> None:
        """Raise `TimeLimitExceeded` if this call has stalled the member before, and forget the call."""
        calls, now = self.calls, time.monotonic()
        while calls and calls[oldest := next(iter(calls))].expires <= now:
            del calls[oldest]
        if (stall := calls.pop((client, id_, hash(payload)), None)) is not None:
            raise TimeLimitExceeded(
                f"the query blocked this member for {stall.seconds:.1f} s, so it is not retried. "
                "Do not wait or do I/O in it, and leave long computations to its caller"
            )
