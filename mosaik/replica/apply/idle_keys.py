"""Frees the expired idempotency keys of a group that gets no commands.

Only an entry lets keys expire. A replica that went by its own clock could free a key that the next entry,
stamped by a slower leader, still needs. So the leader of an idle group appends an entry that does nothing.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Final

from mosaik.primitives.session_header import SessionHeader, SessionOp, wrap
from mosaik.replica.apply.applier import Applier
from mosaik.replica.port import CorePort
from mosaik.replica.sessions.keys.shares import SLICES

#: It closes a session that no cluster can have, because its epoch is 0.
_NOTHING: Final = wrap(SessionHeader(SessionOp.CLOSE, 0))
#: The most milliseconds between two looks, so that a shorter period is noticed.
_LONGEST_PAUSE_MS: Final = 3_600_000


class IdleExpiry:
    """Makes an idle group's leader append an empty entry, so that expired idempotency keys are freed.

    Keys expire only when an entry is applied, so that all members agree on them. The timer runs only while
    the keys take enough space to matter. ``submit`` proposes a payload.
    """

    def __init__(
        self, port: CorePort, applier: Applier, submit: Callable[[bytes], asyncio.Future[Any]]
    ) -> None:
        self._port: Final = port
        self._applier: Final = applier
        self._submit: Final = submit
        self._loop: Final = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None

    def watch(self) -> None:
        """Start the timer if the idempotency keys take enough space. Call this after entries were applied."""
        sessions = self._applier.sessions
        if self._timer is None and sessions.keys.page_bytes > sessions.store.threshold:
            self._timer = self._loop.call_later(
                self._pause_ms / 1000, self._port.guarded, self._look
            )

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    @property
    def _pause_ms(self) -> int:
        return min(self._applier.sessions.keys.limits.period_ms // SLICES, _LONGEST_PAUSE_MS)

    def _look(self) -> None:
        self._timer = None
        core, view = self._port.core, self._port.view
        if core is not None and view is not None and view.is_leader:
            # A group that gets commands has freed the page long before.
            overdue_ms = self._applier.sessions.keys.expires_after + self._pause_ms
            if core.log_time(self._loop.time()) > overdue_ms:
                self._submit(_NOTHING).add_done_callback(_ignore)
        self.watch()


def _ignore(outcome: asyncio.Future[Any]) -> None:
    """Retrieve and ignore a failed proposal's error. The timer's next run tries again."""
    if not outcome.cancelled():
        outcome.exception()
