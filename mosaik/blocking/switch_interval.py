"""Lower `sys.setswitchinterval` if the application's threads keep the GIL from mosaik's background loop.

mosaik can make a busy event loop release the GIL only if mosaik runs on that loop; see `mosaik._util.gil`.
The background loop of the blocking API competes with code that mosaik cannot reach. A thread that computes
makes it wait for a whole switch interval after each system call. A busy event loop can stop it altogether,
with its heartbeats and lease renewals. Only a shorter interval helps there, and that affects the whole
process. So it is changed only after the loop was seen to starve. It stays changed, because a starved thread
cannot act.

A *probe* is a timer on the background loop, whose lateness shows whether the loop starves. One long call in C
or a garbage collection also makes a probe late, and no interval helps with that. The waiting thread then
wakes once per interval. Beside a busy event loop it wakes more often, at each release of the lock. Without
that evidence, a single late probe changes nothing.
"""

import asyncio
import os
import sys
from collections.abc import Sized
from typing import Final

from mosaik._util.gil import Usage
from mosaik._util.logging import get_logger

#: The environment variable that forbids the change.
_KEEP_VARIABLE: Final = "MOSAIK_KEEP_SWITCH_INTERVAL"
#: The intervals that are tried in turn, in seconds. One must be shorter than the other loop's iterations.
_INTERVALS: Final = (0.0002, 0.00002)
#: Seconds between two probes.
_PROBE_INTERVAL: Final = 0.1
#: The lateness in seconds from which a probe counts: while a call waits and the interval is longer than
#: that, and otherwise.
_LATE_FOR_CALLS: Final = 0.002
_LATE: Final = 0.05
#: The seconds for which probes must be late, beyond those for which they are on time.
_PATIENCE: Final = 0.5
#: The most seconds that one probe counts for, unless the thread woke this often per switch interval.
_SINGLE_STALL: Final = 0.26
_RESTARTED_WAITS: Final = 1.5


class StarvationWatch:
    """Detects, with a periodic timer, that other threads keep the GIL from the running event loop.

    It then shortens the interpreter's switch interval. `calls` and `handles` are live collections of the
    loop's unfinished blocking calls and its open resources. The timer runs only while either has an item.
    """

    def __init__(self, calls: Sized, handles: Sized) -> None:
        self._calls = calls
        self._handles = handles
        self._starved_for = 0.0
        self._is_started = False

    def start(self) -> None:
        """Start the timer, which repeats until no call is running and no resource is open.

        If the timer is already set, this does nothing.
        """
        if not self._is_started:
            self._is_started = True
            if os.environ.get(_KEEP_VARIABLE, "") in ("", "0"):
                asyncio.get_running_loop().call_later(_PROBE_INTERVAL, self._probe, Usage.now())

    def _probe(self, before: Usage) -> None:
        self._is_started = False
        if self._calls or self._handles:
            self.observe(before, Usage.now())
            self.start()

    def observe(self, before: Usage, now: Usage) -> None:
        """Check one timer's lateness, and shorten the switch interval if the loop keeps waiting for the GIL.

        ``before`` and ``now`` are the time and the processor usage when the timer was set and when it fired.
        """
        seconds = now.at - before.at
        own, others = now.shares_since(before)
        delays_calls = self._calls and sys.getswitchinterval() > _LATE_FOR_CALLS
        is_late = seconds - _PROBE_INTERVAL >= (_LATE_FOR_CALLS if delays_calls else _LATE)
        is_starved = is_late and own < others / 4 and others >= 0.5
        waits_per_interval = (now.waits - before.waits) * sys.getswitchinterval() / seconds
        if is_starved and waits_per_interval < _RESTARTED_WAITS:
            seconds = min(seconds, _SINGLE_STALL)
        self._starved_for = max(0.0, self._starved_for + (seconds if is_starved else -seconds))
        if self._starved_for >= _PATIENCE:
            self._starved_for = 0.0
            _shorten()


def _shorten() -> None:
    current = sys.getswitchinterval()
    # The interpreter rounds to microseconds.
    if shorter := [each for each in _INTERVALS if each < 0.9 * current]:
        sys.setswitchinterval(shorter[0])
        get_logger("mosaik.client").warning(
            "other threads keep the interpreter lock from mosaik's thread, so the process's switch "
            "interval is now %g ms instead of %g ms. To forbid that, set %s=1",
            shorter[0] * 1000,
            current * 1000,
            _KEEP_VARIABLE,
        )
