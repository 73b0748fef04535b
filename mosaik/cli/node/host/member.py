"""The child process that runs the member under ``mosaik node -- COMMAND``.

It ignores signals. Its parent, the supervisor, tells it through a pipe when to start, reload and stop.
"""

import asyncio
import gc
import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

import click
import msgspec

from mosaik._system.signals import HANGUP_SIGNALS, OTHER_SIGNALS, STOP_SIGNALS, ignore_signals
from mosaik._util.logging import get_logger

if __name__ == "__main__":  # The other imports take a while.
    ignore_signals([*STOP_SIGNALS, *HANGUP_SIGNALS, *OTHER_SIGNALS])
    gc.disable()  # `run_node` enables it when the groups are joined.

from mosaik._system.stdin import open_stdin, reserve_stdin
from mosaik._util.code_files import Stamp
from mosaik._util.loops import run_in_thread, run_together
from mosaik.cli.app import run_command
from mosaik.cli.config import load_config
from mosaik.cli.node.controls import Controls, ReloadKeys
from mosaik.cli.node.host.protocol import Launch, Notice, Request
from mosaik.cli.node.run import run_node
from mosaik.cli.node.stdio import EventWriter, ReportEvent
from mosaik.cli.output import format_error
from mosaik.client.parent_node import client_arguments
from mosaik.errors import GroupTerminated
from mosaik.groups import Group

_logger: Final = get_logger("mosaik.node")

#: Seconds between two scans of the code's files, for the status and for ``--reload``.
_SCAN_INTERVAL: Final = 5.0
_RELOAD_INTERVAL: Final = 0.5
#: The maximum length of a line from the supervisor, in bytes.
_MAX_LINE: Final = 1 << 20


class _Supervised(Controls):
    """Starts, reloads and stops the node on the requests that the supervisor writes to standard input."""

    def __init__(self, launch: Launch, notify: ReportEvent) -> None:
        super().__init__(
            partial(load_config, launch.config_file, launch.arguments), launch.directory
        )
        self.is_shutdown = False
        self.witness_files = launch.witness_files
        self.has_random_port = launch.has_random_port
        self._launch: Final = launch
        self._notify: Final = notify
        self._reload_requested: Final = asyncio.Event()
        self._may_start: Final = asyncio.Event()
        self._reading: asyncio.Task[None]

    def listen(self) -> None:
        self._reading = asyncio.create_task(self._read_requests())
        self._reading.add_done_callback(lambda _: self.stop.set())

    async def _read_requests(self) -> None:
        async with open_stdin(_MAX_LINE) as lines:
            async for line in lines:
                match Request(line.decode().strip()):
                    case Request.START:
                        self._may_start.set()
                    case Request.RELOAD:
                        self._reload_requested.set()
                    case Request.SHUT_DOWN:
                        self.is_shutdown = True
                        return

    async def after_start(self, reload_keys: ReloadKeys) -> None:
        self._notify(Notice.STARTED)
        while True:
            await self._reload_requested.wait()
            self._reload_requested.clear()
            problems = await reload_keys()
            self._notify(await run_in_thread(self._compare_code), problems=problems)

    def _compare_code(self) -> Notice:
        if (place := self.changed_code()) is not None:
            _logger.info("the machine's code has changed, for example in %s", place)
            return Notice.CHANGED
        try:
            os.chdir(self._launch.directory)  # The previous release may be deleted.
        except OSError:  # The supervisor will report it.
            return Notice.CHANGED
        self.files.accept()
        return Notice.UNCHANGED

    async def before_start(self) -> None:
        await super().before_start()
        if self._launch.is_successor:
            from mosaik.cli.node.host.check import check_successor  # Slow to import.

            arguments = client_arguments(self._launch.arguments)
            config = load_config(self._launch.config_file, arguments)
            await check_successor(config, may_lose_data=self._launch.reloads)
            self._notify(Notice.ACCEPTED)
            await self._may_start.wait()

    async def accompany(self, groups: Sequence[Group[Any, Any, Any]]) -> None:
        await run_together(
            [self._report_online(groups), self._watch_files(groups)], until=asyncio.FIRST_EXCEPTION
        )

    async def _report_online(self, groups: Sequence[Group[Any, Any, Any]]) -> None:
        with suppress(GroupTerminated):  # The node reports it.
            for group in groups:
                await group.when().online()
            self._notify(Notice.ONLINE)

    async def _watch_files(self, groups: Sequence[Group[Any, Any, Any]]) -> None:
        previous: dict[str, Stamp] = {}
        while True:
            await asyncio.sleep(_RELOAD_INTERVAL if self._launch.reloads else _SCAN_INTERVAL)
            changed = await run_in_thread(self.files.scan)
            for group in groups:
                group._running.state.has_outdated_code = bool(changed)  # pyright: ignore[reportPrivateUsage]
            if self._launch.reloads and changed and changed != previous:
                self._notify(Notice.EDITED)
            previous = changed


@click.command()
def _member() -> None:
    # A buffer would take the requests that follow.
    with open(sys.stdin.fileno(), "rb", buffering=0, closefd=False) as pipe:
        launch = msgspec.json.decode(pipe.readline(_MAX_LINE), type=Launch)
    reserve_stdin()
    sys.path.insert(0, launch.directory)
    events = EventWriter()
    try:
        run_node(_Supervised(launch, events.report), events=False, control=False)
    except Exception as error:
        # `run_node` raises Exit for an error that it has shown already.
        is_shown = isinstance(error, click.exceptions.Exit)
        reason = format_error(error.__cause__ or error if is_shown else error)
        events.report(Notice.FAILED, problems=[reason])
        events.close()
        raise


if __name__ == "__main__":
    sys.exit(run_command(_member, []))
