"""The timers for which the leader proposes commands to a plain `StateMachine`."""

from collections.abc import Callable
from typing import Any, Final


class Timers:
    """The running timers of a state machine. See `Internals.leader_timers`.

    A machine cannot read a clock, but it can ask for a command after a delay. It starts and cancels
    timers in ``apply``, and rebuilds them in ``reset`` and ``restore``. The leader measures each
    delay on its monotonic clock, from the moment at which it applied the start. A new leader waits for
    the part of each delay that no checkpoint has counted. So a timer may fire late, but never early.

    When a timer fires, the leader proposes a command, which must cancel or restart the timer. The
    command is applied later, and possibly twice or under another leader. It must therefore carry
    enough for ``apply`` to tell whether it is still valid.

    `command` builds that command from the timer's id and the leader's term, and must not change the
    state. `delays` are in seconds, by id. The leader sets `on_change`, which gets the id of each
    timer started or cancelled.

    `clock` is the seconds that leaders have measured, as of the last checkpoint. A leader continues from it,
    and `checkpoint` builds the command that advances it, from the leader's reading, applied index and term.
    `elapsed` returns the seconds that checkpoints have counted for a timer.
    """

    def __init__(
        self,
        command: Callable[[int, int], Any],
        checkpoint: Callable[[float, int, int], Any],
        elapsed: Callable[[int], float],
    ) -> None:
        self.command: Final = command
        self.checkpoint: Final = checkpoint
        self.elapsed: Final = elapsed
        self.clock = 0.0
        self.delays: Final[dict[int, float]] = {}
        self.on_change: Callable[[int], None] | None = None

    def start(self, id: int, delay: float) -> None:
        """Start or restart a timer that fires after ``delay`` seconds."""
        self.delays[id] = delay
        if self.on_change is not None:
            self.on_change(id)

    def cancel(self, id: int) -> None:
        if self.delays.pop(id, None) is not None and self.on_change is not None:
            self.on_change(id)

    def clear(self) -> None:
        """Stop all timers. Call this only in ``reset`` and ``restore``."""
        self.delays.clear()
        self.clock = 0.0

    def __getstate__(self) -> tuple[dict[int, float], float]:
        """Return only the replicated fields, so that a comparison of replicas ignores the local callbacks."""
        return self.delays, self.clock
