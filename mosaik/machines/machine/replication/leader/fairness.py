"""When a caller's slow commands must let those of other callers pass. This affects speed only.

The leader cannot reorder its queue, because a member sends the commands of all its clients in one order.
But it can defer a command; see `mosaik.groups.runtime.machine.versions.deferral`. The session table then
skips the later commands of that session without running them, and their sender repeats them in order.

So a session is deferred once its slow commands have taken `_TURN` seconds, if another caller is waiting. Its
next attempt always runs. Fast commands are never counted, and a caller that is alone is never deferred.

A command of ``feed`` has no session, so it would overtake its sender's deferred commands, which must then
fail. So no member is deferred while one is queued, or once this node has run one: the next may be on its way.
"""

from collections.abc import Callable, Iterable
from typing import Final

from mosaik.errors import CodecError
from mosaik.primitives.entry import InternalCommand
from mosaik.primitives.session_header import unwrap

#: The seconds for which the slow commands of one session may hold up the others.
_TURN: Final = 0.05
#: The largest command that is decoded to tell mosaik's own from those of ``feed``, in bytes.
_MAX_DECODED: Final = 1024


class Fairness:
    """The time that each session has taken since the queue was last empty.

    ``queued`` yields the payloads in the queue, and ``decode`` returns the command for a call.
    """

    def __init__(
        self, queued: Callable[[], Iterable[bytes]], decode: Callable[[bytes], object]
    ) -> None:
        self._queued = queued
        self._decode = decode
        self.seconds: Final[dict[int, float]] = {}
        self.has_seen_feed = False

    def charge(self, session: int, seconds: float) -> None:
        self.seconds[session] = self.seconds.get(session, 0.0) + seconds

    def must_defer(self, session: int) -> bool:
        """Return True if the next command of a session must not run now. That starts its next turn."""
        if self.seconds.get(session, 0.0) < _TURN:
            return False
        del self.seconds[session]
        is_member, has_others = session % 2 == 1, False
        if is_member and self.has_seen_feed:
            return False
        for header, call in map(unwrap, self._queued()):
            if header is None and is_member and self._may_be_fed(call):
                return False
            has_others |= header is None or header.session != session
        return has_others

    def _may_be_fed(self, call: bytes) -> bool:
        try:
            return len(call) > _MAX_DECODED or not isinstance(self._decode(call), InternalCommand)
        except CodecError:
            return True
