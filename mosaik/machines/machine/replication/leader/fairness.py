"""Postpone one caller's slow commands so that those of other callers can run. This affects speed only.

The leader cannot reorder its queue, because a member sends the commands of all its clients in one order.
But it can defer a command; see `mosaik.replica.apply.versions.deferral`. The session table then
skips the later commands of that session without running them, and their sender repeats them in order.

So a session is deferred once its slow commands have taken `_TURN` seconds, if another caller is waiting. Its
next attempt always runs. Fast commands are never counted, and a caller that is alone is never deferred.
"""

from collections.abc import Callable, Iterable
from typing import Final

from mosaik.primitives.session_header import unwrap

#: The seconds for which the slow commands of one session may hold up the others.
_TURN: Final = 0.05


class Fairness:
    """Tracks how long the slow commands of each caller's session have taken since the queue was last empty.

    ``queued`` yields the payloads in the queue.
    """

    def __init__(self, queued: Callable[[], Iterable[bytes]]) -> None:
        self._queued = queued
        self.seconds: Final[dict[int, float]] = {}

    def charge(self, session: int, seconds: float) -> None:
        self.seconds[session] = self.seconds.get(session, 0.0) + seconds

    def must_defer(self, session: int) -> bool:
        """Return True if a caller's next command must wait, because its slow commands are holding up others.

        That is so once they have taken `_TURN` seconds and another caller's command is queued. The caller's
        time then starts again from zero, whether or not others wait.
        """
        if self.seconds.get(session, 0.0) < _TURN:
            return False
        del self.seconds[session]
        headers = (header for header, _ in map(unwrap, self._queued()))
        return any(header is None or header.session != session for header in headers)
