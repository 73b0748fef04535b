"""`Timers`, which lists and changes the timers of a `Machine` for `Group` and `Operator`."""

import builtins

from mosaik._util.validation import check_key
from mosaik.protocol.operators.arguments import check_limit
from mosaik.protocol.operators.operations import CancelTimer, ListTimers, Perform, RetryTimer
from mosaik.protocol.reports.operations import TimerReport


class Timers:
    """Lists, cancels and retries the timers of a `Machine`. `Group.timers` and `Operator.timers` return it.

    This covers the commands that are to run at a later time, and the backfills that call a method for each
    row of an attribute in the background. Each method needs a quorum, runs no code of the application, and
    raises the errors of `Tasks`.
    """

    def __init__(self, perform: Perform) -> None:
        self._perform = perform

    async def list(self, *, limit: int = 20) -> builtins.list[TimerReport]:
        """Return the timers that will fire next, in that order.

        Args:
            limit: The most timers to return, up to 1,000.
        """
        return await self._perform(ListTimers(check_limit(limit)), list[TimerReport])

    async def cancel(self, key: str) -> bool:
        """Remove a timer or a backfill on every member, without running its command.

        Args:
            key: The key that was passed to `Machine.schedule` or `MachineContext.start`.

        Returns:
            True if the timer was removed, or False if there was none.

        Raises:
            ConfigError: The timer is mosaik's own, such as one that builds an index.
        """
        return await self._perform(CancelTimer(check_key(key)), bool)

    async def retry(self, key: str) -> bool:
        """Try a failed timer or a stopped backfill again now, instead of after its delay.

        Args:
            key: The key that was passed to `Machine.schedule` or `MachineContext.start`.

        Returns:
            True if the timer is due now, or False if no failed timer has this key.
        """
        return await self._perform(RetryTimer(check_key(key)), bool)
