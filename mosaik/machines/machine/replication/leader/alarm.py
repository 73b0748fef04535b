"""The leader's part in the timers of a `Machine`. See `mosaik.machines.machine.declarations.schedule`."""

import asyncio
from contextlib import suppress
from itertools import islice
from typing import Any, Final

from mosaik.errors import Offline
from mosaik.groups.runtime.machine.kind import Propose
from mosaik.groups.runtime.turns import Turns
from mosaik.machines.machine.declarations.schedule import FireTimer, Timer
from mosaik.machines.machine.evaluation.runner import Runner

#: The most timers in one round. It keeps a mass expiry from delaying other commands.
_ROUND: Final = 256
#: Seconds between two attempts to fire the same timer.
_RETRY_DELAY: Final = 0.1


class Alarm:
    """Proposes the timers that are due, one round at a time. Its turns also wake a quiescent group."""

    def __init__(self, runner: Runner, turns: Turns, propose: Propose) -> None:
        self._runner = runner
        self._turns = turns
        self._propose = propose
        self._round: asyncio.Future[Any] | None = None
        #: The first timer of the last round, and the loop time from which it may be proposed again.
        self._first: Timer | None = None
        self._retry_at = 0.0
        #: It starts at one and doubles. A timer that kills the process takes its round with it, but
        #: after a few restarts it is the first in the schedule, where an operator finds it.
        self._round_size = 1

    def poll(self, first: Timer, now: float, time_ms: int) -> None:
        """Start a round, or schedule a turn for it. ``time_ms`` is the log time at the loop time ``now``."""
        if self._round is not None and not self._round.done():
            return
        at = now + (first.due_ms - time_ms) / 1000
        if first == self._first:
            at = max(at, self._retry_at)
        if at > now:
            self._turns.request_by(at)
            return
        self._first, self._retry_at = first, now + _RETRY_DELAY
        proposed: list[asyncio.Future[Any]] = []
        with suppress(Offline):
            for timer in islice(self._runner.timers(), self._round_size):
                if timer.due_ms > time_ms:
                    break
                proposed.append(self._propose(FireTimer(timer.key)))
        self._round_size = min(2 * self._round_size, _ROUND)
        # The outcomes do not matter: a timer that has not fired is still in the schedule.
        self._round = asyncio.gather(*proposed, return_exceptions=True)
        self._round.add_done_callback(lambda _: self._turns.request())
