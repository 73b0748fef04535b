"""What tells a node's process to start, to reload its keys and to stop."""

import asyncio
from collections.abc import Sequence
from typing import Any, Final

from mosaik._system.signals import STOP_SIGNALS, on_signals
from mosaik._system.terminal import on_hangup
from mosaik.groups import Group
from mosaik.groups.witness import WitnessFiles


class Controls:
    """Controls a node by signals. Under a supervisor, `mosaik.cli.node.host.member` overrides that.

    Attributes:
        stop: Set to stop the node.
        renew: Set to reload the keys and tickets.
        is_shutdown: Whether ``leave_on_shutdown`` applies to the stop. It does not to a restart.
        witness_files: The directory that the node shares with its workers, if it has any.
    """

    def __init__(self) -> None:
        self.stop: Final = asyncio.Event()
        self.renew: Final = asyncio.Event()
        self.is_shutdown = True
        self.witness_files: WitnessFiles | None = None

    def listen(self) -> None:
        """Begin to set the events, on the running loop."""
        loop = asyncio.get_running_loop()
        on_signals(loop, STOP_SIGNALS, self.stop.set)
        on_hangup(loop, reload=self.renew.set, end=self._end_with_terminal)

    def _end_with_terminal(self) -> None:
        if not self.stop.is_set():
            self.is_shutdown = False  # Closing a window deletes no log.
            self.stop.set()

    async def before_start(self) -> None:
        """Return when the node may open its data directory. The machines have been imported."""

    async def accompany(self, groups: Sequence[Group[Any, Any, Any]]) -> None:
        """Run beside the joined groups until cancelled."""
        await asyncio.Event().wait()
