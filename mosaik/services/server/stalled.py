"""The queries of clients that have stalled this member, so that it does not run them again.

The time limit cannot interrupt a sleep, or a loop that touches no row. The client then takes the silent
member for dead, and sends the query to the next one. Without this memory, one query would stall the members
in turn, and depose each leader, until its timeout. With it, the query fails when it comes back to a member.
"""

from typing import Final

from mosaik.errors import TimeLimitExceeded
from mosaik.primitives.ids import PeerId

#: The most queries that are remembered. Each takes about 300 bytes.
_MAX_QUERIES: Final = 256


class StalledQueries:
    """The latest stalls. A retry has the client, id and payload of its call. A new call has another id."""

    def __init__(self) -> None:
        #: The duration of each stall, oldest first.
        self.seconds: Final[dict[tuple[PeerId, int, int], float]] = {}

    def add(self, client: PeerId, id_: int, payload: bytes, seconds: float) -> None:
        self.seconds[client, id_, hash(payload)] = seconds
        if len(self.seconds) > _MAX_QUERIES:
            del self.seconds[next(iter(self.seconds))]

    def refuse_retry(self, client: PeerId, id_: int, payload: bytes) -> None:
        """Raise `TimeLimitExceeded` if this call has stalled the member before, and forget the call."""
        if (seconds := self.seconds.pop((client, id_, hash(payload)), None)) is not None:
            raise TimeLimitExceeded(
                f"the query blocked this member for {seconds:.1f} s, so it is not retried. "
                "Do not wait or do I/O in it, and leave long computations to its caller"
            )
