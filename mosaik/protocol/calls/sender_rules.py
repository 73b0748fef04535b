"""The rules by which the sender of commands retries them, be it a member or a client.

Theory of operation
-------------------
**Which error a command gets.** A command is *in doubt* once an attempt to send it has ended without a result,
but may have reached a log. If the sender stops retrying such a command, the command fails with
`OutcomeUnknown`. Any other command fails with `Offline`. If the group has discarded the sender's session,
only commands that are not in doubt move to a new session. They get new sequence numbers there, so the group
could not recognize a duplicate.

**Slow start after a deferral.** The leader may defer a command that it cannot run yet, as during an upgrade;
see `mosaik.replica.apply.versions.deferral`. Every attempt of such a command takes a log entry, and the
attempts may go on for as long as a member takes to restart. So the sender retries only that command, until a
command has an outcome. The leader may soon defer the next one too. The sender therefore sends the remaining
commands in *retry rounds*, each twice as large as the one before.

**Head-of-line blocking.** A command may have to wait until the log has recorded a default value that it
omits; see `mosaik.replica.apply.versions.defaults`. Commands are sent in order, so it blocks all later ones.
It fails once a later command that could be sent has waited for `MAX_WAIT_BEHIND`, or for half of that later
command's timeout.
"""

from collections.abc import Sequence
from typing import Any, Final, Protocol

from mosaik.errors import Offline, OutcomeUnknown

#: The most seconds that a command waits behind one that is waiting for a default value to be recorded.
MAX_WAIT_BEHIND: Final = 0.25


class Commands(Protocol):
    """Commands that are sent and retried together, for ``timeout`` seconds from the time ``started``."""

    started: float
    timeout: float
    is_in_doubt: bool


class SenderRules:
    """The decisions of one sender. It has no clock and does no I/O, so the sender tells it what happens.

    Attributes:
        round_size: The most commands in the next retry round, or 0 if the sender sends at full speed.
    """

    def __init__(self) -> None:
        self.round_size = 0

    def on_deferred(self) -> None:
        """Limit the next retry round to a single command, because the leader has deferred one."""
        self.round_size = 1

    def on_outcomes(self, count: int) -> None:
        """Note that ``count`` commands have an outcome. A whole retry round of them doubles the next."""
        if self.round_size:
            self.round_size += count

    def end_rounds(self) -> None:
        """Send at full speed again, because the size of a retry round no longer keeps a command waiting."""
        self.round_size = 0

    @staticmethod
    def on_unknown_outcome(commands: Commands) -> None:
        """Mark commands as in doubt, since an attempt may be in a log. No later refusal undoes that."""
        commands.is_in_doubt = True

    @staticmethod
    def may_renumber(commands: Commands) -> bool:
        """Return True if commands whose session has ended may be sent in a new one."""
        return not commands.is_in_doubt

    @staticmethod
    def has_waited_enough(commands: Commands, now: float) -> bool:
        """Return True if these commands have waited so long that the commands which block them must fail."""
        return now >= commands.started + min(commands.timeout / 2, MAX_WAIT_BEHIND)

    @staticmethod
    def failure(
        reason: str, commands: Sequence[Any], *, is_in_doubt: bool
    ) -> Offline | OutcomeUnknown:
        """Return the error for commands that the sender no longer retries."""
        if is_in_doubt:
            advice = "The command may have been applied; check before retrying"
            return OutcomeUnknown(f"outcome unknown: {reason}. {advice}", commands)
        return Offline(f"not applied: {reason}. Retrying is safe", commands)
