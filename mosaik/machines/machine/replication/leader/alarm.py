"""`Alarm`: proposes the commands that fire timers and start tasks, when they are due."""

import asyncio
from collections.abc import Iterable
from typing import Any, Final

from mosaik.replica.apply.kind import Propose
from mosaik.replica.turns import Turns

#: The least seconds between two batches with the same cause, such as the same due timer.
_RETRY_DELAY: Final = 0.1


class Alarm:
    """Proposes the commands that fire due timers or start due tasks, one batch at a time.

    It also asks for a wake-up at the next due time, so that this works in an idle group too.
    """

    def __init__(self, turns: Turns, propose: Propose) -> None:
        self._turns = turns
        self._propose = propose
        self._round: asyncio.Future[Any] | None = None
        #: The cause of the last batch, and the loop time from which that cause may start another batch.
        self._cause: object = None
        self._retry_at = 0.0

    @property
    def is_ringing(self) -> bool:
        """True while the commands that were proposed last are still waiting for their outcomes."""
        return self._round is not None and not self._round.done()

    def poll(self, cause: object, delay_ms: int, now: float, commands: Iterable[object]) -> None:
        """Propose ``commands`` if they are due, or else ask to be polled again in ``delay_ms`` milliseconds.

        ``cause`` identifies the due timer or task. Two proposals for the same cause are at least 0.1 seconds
        apart.
        """
        if self.is_ringing:
            return
        at = now + delay_ms / 1000
        if cause == self._cause:
            at = max(at, self._retry_at)
        if at > now:
            self._turns.request_by(at)
            return
        self._cause, self._retry_at = cause, now + _RETRY_DELAY
        # The outcomes are ignored: a timer or task that is still due in the rows is proposed again.
        self._round = asyncio.gather(*map(self._propose, commands), return_exceptions=True)
        self._round.add_done_callback(lambda _: self._turns.request())
