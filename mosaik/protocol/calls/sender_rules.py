"""The rules by which the sender of commands retries them, be it a member or a client.

Theory of operation
-------------------
**Doubt.** A command is *in doubt* once an attempt has ended that may be in a log. When the sender gives it
up, it fails with `OutcomeUnknown`, and any other with `Offline`. If the group has discarded the session, only
a command that is not in doubt moves to a new one, because its new number would not mark it as a repeat.

**Rounds.** The leader *defers* a command that it cannot run yet, as during an upgrade. Each attempt of such a
command is logged, and may be repeated for as long as a member restarts. So the sender repeats only that
command, until one has an outcome. The leader may soon defer the next one, so the others then go in rounds,
each twice as large as the one before.

**Making way.** Commands are sent in order, so one that is held for a default value holds up all later ones;
see `mosaik.replica.apply.versions.defaults`. It fails once a later command that could be sent has waited
enough.
"""

from collections.abc import Sequence
from typing import Any, Final, Protocol

from mosaik.errors import Offline, OutcomeUnknown

#: The most seconds that a command waits behind a held one.
MAX_WAIT_BEHIND: Final = 0.25


class Commands(Protocol):
    """Commands that share their attempts, and a ``timeout`` in seconds from the time ``started``."""

    started: float
    timeout: float
    is_in_doubt: bool


class SenderRules:
    """The decisions of one sender. It has no clock and does no I/O, so the sender tells it what happens.

    Attributes:
        round_size: The most commands in the next round, or 0 if commands do not go in rounds.
    """

    def __init__(self) -> None:
        self.round_size = 0

    def on_deferred(self) -> None:
        """Begin rounds with a single command, because the leader has deferred one."""
        self.round_size = 1

    def on_outcomes(self, count: int) -> None:
        """Note that ``count`` commands have an outcome. A whole round of them doubles the next."""
        if self.round_size:
            self.round_size += count

    def end_rounds(self) -> None:
        """Send at full speed again, because the rounds no longer hold anything back."""
        self.round_size = 0

    @staticmethod
    def on_unknown_outcome(commands: Commands) -> None:
        """Note that an attempt has ended that may be in a log. No refusal of a later one ends that doubt."""
        commands.is_in_doubt = True

    @staticmethod
    def may_renumber(commands: Commands) -> bool:
        """Return True if commands whose session has ended may be sent in a new one."""
        return not commands.is_in_doubt

    @staticmethod
    def has_waited_enough(commands: Commands, now: float) -> bool:
        """Return True if the held commands ahead of these must make way for them."""
        return now >= commands.started + min(commands.timeout / 2, MAX_WAIT_BEHIND)

    @staticmethod
    def failure(
        reason: str, commands: Sequence[Any], *, is_in_doubt: bool
    ) -> Offline | OutcomeUnknown:
        """Return the error for commands that the sender gives up."""
        if is_in_doubt:
            advice = "The command may have been applied; check before retrying"
            return OutcomeUnknown(f"outcome unknown: {reason}. {advice}", commands)
        return Offline(f"not applied: {reason}. Retrying is safe", commands)
