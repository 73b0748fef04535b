"""What tells a node's process to start, to reload and to stop."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from mosaik._system.service_manager import service_manager
from mosaik._system.signals import STOP_SIGNALS, on_signals
from mosaik._system.terminal import on_hangup
from mosaik._util.code_files import CodeFiles
from mosaik._util.logging import get_logger
from mosaik._util.loops import run_in_thread
from mosaik._util.releases import working_directory
from mosaik.cli.node.reloads import UNCHANGED, Outcome, Reloads, Result
from mosaik.config import Config
from mosaik.errors import ConfigError
from mosaik.groups import Group
from mosaik.protocol.calls.witness import WitnessFiles

_logger: Final = get_logger("mosaik.node")

#: Seconds between two scans for late imports. Until its first, even a new hard link to a file is a change.
_SCAN_INTERVAL: Final = 30.0

#: Reloads the keys and tickets, and returns a message for each that could not be reloaded.
type ReloadKeys = Callable[[], Awaitable[list[str]]]


class Controls:
    """The base class of the objects that receive the requests to stop or reload a node.

    The implementations are `SignalControls` and the supervisor in `mosaik.cli.node.host.member`.

    Create this object before the application is imported.

    Attributes:
        load: Reads the configuration again.
        config: The configuration at the start.
        files: The source files of the code that runs.
        stop: Set to stop the node.
        is_shutdown: Whether ``leave_on_shutdown`` applies to the stop. The setting does not apply to a
            restart.
        witness_files: The directory in which the node publishes its Raft term for the application's worker
            processes, if it has any.
        has_random_port: Whether the supervisor has picked the port in ``config``, which no peer can list.
        needs_lasting_log: Whether the node creates no durable log where it would vanish.
    """

    def __init__(self, load: Callable[[], Config], directory: str) -> None:
        self.load: Final = load
        self.config: Final = load()
        self.files: Final = CodeFiles(directory)
        CodeFiles.of_process = self.files
        self.stop: Final = asyncio.Event()
        self.is_shutdown = True
        self.witness_files: WitnessFiles | None = None
        self.has_random_port = False
        self.needs_lasting_log = True

    def listen(self) -> None:
        """Begin to accept requests to stop and to reload, on the running event loop."""
        raise NotImplementedError

    async def before_start(self) -> None:
        """Return when the node may open its data directory. The machines have been imported."""
        await run_in_thread(self.files.scan)

    async def accompany(self, groups: Sequence[Group[Any, Any, Any]]) -> None:
        """Do this object's background work once the node has joined its groups, until cancelled."""
        raise NotImplementedError

    async def after_start(self, reload_keys: ReloadKeys) -> None:
        """Tell the parent process that the stores are open, and then carry out reloads until cancelled."""
        raise NotImplementedError

    def changed_code(self) -> str | None:
        """Return the path of a source file that has changed since it was imported, or None. This call blocks.

        Return "the configuration" if that now names another machine or setup function, or cannot be read.
        """
        if changed := self.files.scan():
            return min(changed)
        with suppress(ConfigError, OSError):
            if _code_names(self.load()) == _code_names(self.config):
                return None
        return "the configuration"


def _code_names(config: Config) -> list[str | None]:
    return [
        config.group.setup,
        *(config.for_group(name).group.machine for name in config.group_names),
    ]


class SignalControls(Controls):
    """Stops and reloads a ``mosaik node`` without ``-- COMMAND``, on signals and on ``mosaik reload``."""

    def __init__(self, load: Callable[[], Config], config_file: str | None) -> None:
        super().__init__(load, working_directory())
        self.reloads: Final = Reloads(self.config.network.data_dir, config_file)

    def listen(self) -> None:
        loop = asyncio.get_running_loop()
        on_signals(loop, STOP_SIGNALS, self._on_stop_signal)
        on_hangup(loop, reload=self.reloads.request, end=self._end_with_terminal)

    def _on_stop_signal(self) -> None:
        service_manager.stopping()
        self.stop.set()

    def _end_with_terminal(self) -> None:
        if not self.stop.is_set():
            self.is_shutdown = False  # Closing a window deletes no log.
            self.stop.set()

    async def accompany(self, groups: Sequence[Group[Any, Any, Any]]) -> None:
        self.reloads.listen()  # The data directory exists now.
        while True:
            await run_in_thread(self.files.scan)
            await asyncio.sleep(_SCAN_INTERVAL)

    async def after_start(self, reload_keys: ReloadKeys) -> None:
        async def reload(_is_explicit: bool) -> Result:
            problems = await reload_keys()
            if (place := await run_in_thread(self.changed_code)) is None:
                await run_in_thread(self.files.accept)
                _logger.info("%s", UNCHANGED.message, extra={"event": "deploy_unchanged"})
                return UNCHANGED.despite(problems)
            message = (
                f"the machine's code has changed, for example in {place}, and a node without a "
                "command keeps its old code; restart the node"
            )
            _logger.warning("%s", message, extra={"event": "deploy_refused"})
            return Result(Outcome.REFUSED, message).despite(problems)

        await run_in_thread(service_manager.ready)
        await self.reloads.serve(reload)
