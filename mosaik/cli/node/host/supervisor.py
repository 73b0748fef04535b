"""The supervisor of ``mosaik node -- COMMAND``: the parent of the member's process and of the command.

The command is the application, such as a web server. A deploy replaces the member's process with one that
runs new code, which is called the successor.

Theory of operation
-------------------
The supervisor imports none of the application's code, and holds no data. So it outlives every deploy,
passes no descriptor of the member to the command, and can reap orphans without taking the exit status of a
process that a task has started.

The member acts on no signal. It has a session of its own, out of a terminal's reach, and ignores what an
init system sends to all processes. A stop signal is merely forwarded; `mosaik._system.command_tree` explains
how the command gets signals and the terminal. The command's exit then stops the member, which has therefore
served its last request. The member's exit stops the command, and so does the closing of the terminal. If the
supervisor is killed, each child's `ProcessTree` ends that child.

A deploy has four steps, and only one deploy runs at a time:

1. The member reloads its keys, and says whether its code differs from the files. If not, step 4 follows.
   If the command would die of SIGHUP, the deploy is refused here. A command that has just
   started gets some time to install its handler.
2. A successor starts beside it, imports the new code, and compares it with what the group has recorded.
   If it exits, the deploy ends, and nothing has changed.
3. The member stops, and the successor opens the data directory. So the code that was checked is the code
   that runs, and the time for its imports is no downtime.
4. The command gets SIGHUP, unless an edit has caused the deploy. A development server notices edits
   itself, and would die of the signal. If another deploy is waiting, the signal waits for that one,
   because the workers would load its files before they have been checked. So do the callers of
   ``mosaik reload``. Those callers are answered once the command has survived the signal for a few seconds.

No deploy begins before the first member has opened its stores. `mosaik.cli.node.reloads` queues the requests.
"""

import asyncio
import logging
import os
import signal
import time
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from mosaik._system.command_tree import FORWARDED_SIGNALS, imitate_signal
from mosaik._system.held_signals import stoppable
from mosaik._system.inheritance import at_start
from mosaik._system.locked_files import temporary_locked_files
from mosaik._system.orphans import adopt_orphans, reap_orphans
from mosaik._system.ports import free_ports
from mosaik._system.processes import ignores_signal, is_killed_by
from mosaik._system.service_manager import service_manager
from mosaik._system.signals import HANGUP_SIGNALS, STOP_SIGNALS, on_signals
from mosaik._system.terminal import on_hangup
from mosaik._util.given_paths import check_path
from mosaik._util.logging import get_logger
from mosaik._util.loops import run_in_thread, run_together
from mosaik._util.releases import release_link, working_directory
from mosaik.cli.cluster.connection import Exit
from mosaik.cli.config import find_config, load_config
from mosaik.cli.node.host.children import Child, Command, MemberProcess
from mosaik.cli.node.host.protocol import Launch, Notice, Request
from mosaik.cli.node.reloads import UNCHANGED, Outcome, Reloads, Result
from mosaik.cli.node.run import configure_logging
from mosaik.client.parent_node import describe_node
from mosaik.config import Config, read_config
from mosaik.errors import ConfigError
from mosaik.transport.address import HostPort

_logger: Final = get_logger("mosaik.node")

#: Seconds after which the log tells that a deploy waits for the old member.
_ANSWER_TIMEOUT: Final = 30.0
#: Seconds in which a successor must import and check its code.
_CHECK_TIMEOUT: Final = 120.0
#: Seconds for which the command's SIGHUP waits for the successor to catch up.
_ONLINE_TIMEOUT: Final = 60.0
#: Seconds until SIGKILL, if the supervisor itself ends the member or the command's processes.
#: That covers the default ``task_grace_period``. One that is configured is added.
_STOP_TIMEOUT: Final = 30.0
#: Seconds for which a command may act on the SIGHUP of a closed terminal, before it gets SIGTERM.
_HANGUP_TIMEOUT: Final = 3.0
#: Seconds for which a deploy waits to see whether SIGINT ends the command. A shell or a debugger runs on.
_INTERRUPT_TIMEOUT: Final = 10.0
_IGNORED: Final = (
    "the command ignores SIGHUP, as some do under nohup, so it keeps its old code; restart the node"
)
_WITHOUT_HANDLER: Final = (
    "the command does not handle SIGHUP, so a reload would end it. To deploy, restart `mosaik "
    "node`. For reloads, run a server that handles it, such as gunicorn, or uvicorn with --workers 2"
)
#: Seconds from its start in which a command may install a handler for SIGHUP, and between two looks.
_HANDLER_TIMEOUT: Final = 30.0
_HANDLER_INTERVAL: Final = 0.1
#: Seconds for which the command must survive SIGHUP. gunicorn exits if its new workers cannot start.
_PROBATION: Final = 5.0
#: Seconds between two searches for orphans that have exited.
_REAP_INTERVAL: Final = 0.5

_STOPPING: Final = Result(Outcome.FAILED, "the node is stopping")


def run_host(
    command: Sequence[str], config_file: str | None, arguments: dict[str, Any], *, reloads: bool
) -> int:
    """Run a member and a command until one of them ends, and return the exit status.

    If a signal has killed the command, it kills this process too, after the member has stopped.
    """
    directory = working_directory()
    if config_file := find_config(config_file):
        check_path(config_file, "the configuration")
        config_file = os.path.join(directory, config_file)
    config = load_config(config_file, arguments, is_node=True)
    if config.group.issuer_keys and not (
        config.clients.identity_file and config.clients.ticket_file
    ):
        raise ConfigError(
            "the group requires tickets, so the command needs one of its own; set [clients] "
            "identity_file, and [clients] ticket_file to a ticket for that key"
        )
    configure_logging(config.logging)
    arguments = arguments | _fixed_settings(config)
    _warn_of_data_in_release(arguments["network.data_dir"])
    if key_file := arguments.get("group.key_file"):  # The command may change its directory.
        arguments["group.key_file"] = os.path.join(directory, key_file)
    grace = config.consensus.task_grace_period or 0.0
    with stoppable():  # A node that was stopped during its imports starts no command.
        requests = Reloads(arguments["network.data_dir"], config_file)
    with requests, temporary_locked_files() as witness_files:
        launch = Launch(
            directory=directory,
            config_file=config_file,
            arguments=arguments,
            reloads=reloads,
            witness_files=witness_files,
            has_random_port=not _configured_listen(config).port,
        )
        environ = os.environ | describe_node(config_file, arguments, witness_files)
        supervisor = _Supervisor(launch, requests, grace, config.storage.move_from)
        status = asyncio.run(supervisor.run(command, environ))
    if supervisor.fatal_signal is not None:
        # A shell ends a script only if Ctrl-C has killed its child, and systemd counts 143 as a failure.
        for handler in logging.root.handlers:
            handler.flush()
        imitate_signal(supervisor.fatal_signal)
    return status


def _configured_listen(config: Config) -> HostPort:
    return HostPort.parse(config.network.listen or "127.0.0.1:0")


def _fixed_settings(config: Config) -> dict[str, str | None]:
    """Return the settings that no deploy changes: where the data is, and where the command connects."""
    host, port = _configured_listen(config)
    data_dir = config.network.data_dir
    return {
        "network.listen": str(HostPort(host, port or free_ports(1)[0])),
        "network.data_dir": data_dir and _resolve_links(data_dir),
        "storage.url": config.storage.url,
    }


def _warn_of_data_in_release(data_dir: str | None) -> None:
    """Warn of an existing data directory there. A new log is refused."""
    if data_dir and os.path.isdir(data_dir) and (link := release_link(Path(data_dir))):
        _logger.warning(
            "the data directory %s is inside the release that %s points to, and deleting that release "
            "deletes the data. Stop the node, move the directory, and set an absolute data_dir",
            data_dir,
            link,
        )


def _resolve_links(path: str) -> str:
    """Resolve the symbolic links in a path, except a link whose target does not exist.

    Such a link is kept so that the node sees it, and refuses to start because a volume is missing.
    """
    parent, name = os.path.split(path)
    if os.path.exists(path) or parent == path:
        return os.path.realpath(path)
    return os.path.join(_resolve_links(parent), name)


def _logged(reason: str) -> str:
    _logger.warning("%s", reason)
    return reason


def _refused(reason: str) -> Result:
    message = "the new code is refused, so the old code serves on"
    _logger.error("%s", message, extra={"event": "deploy_refused"})
    return Result(Outcome.REFUSED, f"{message}: {reason}")


class _Supervisor:
    def __init__(
        self, launch: Launch, reloads: Reloads, task_grace_period: float, move_from: str | None
    ) -> None:
        self._move_from: Final = move_from
        self._member_stop_timeout: Final = _STOP_TIMEOUT + task_grace_period
        self._launch: Final = launch
        self._command: Command
        self._member: MemberProcess
        #: The children that may still run, including a successor.
        self._children: list[Child] = []
        self._member_ended: Final = asyncio.Event()
        self._terminal_closed: Final = asyncio.Event()
        self._reloads: Final = reloads
        #: The result of a deploy whose SIGHUP waits for the next one.
        self._postponed: Result | None = None
        self._has_sent_hangup = False
        self._started_at: Final = time.monotonic()
        self._is_terminated = False
        #: The time of the last SIGINT, unless the command is known to have survived it.
        self._interrupted_at: float | None = None
        #: The signal that has killed the command, unless the member's end or a deploy has caused that.
        self.fatal_signal: int | None = None

    @property
    def _is_stopping(self) -> bool:
        return self._is_terminated or self._interrupted_at is not None

    async def run(self, command: Sequence[str], environ: Mapping[str, str]) -> int:
        adopt_orphans()
        try:
            self._command = Command(command, environ)
        except OSError as error:
            _logger.critical("cannot run %s: %s", command[0], error.strerror)
            return Exit.NO_SUCH_PROGRAM if isinstance(error, FileNotFoundError) else Exit.CANNOT_RUN
        self._children.append(self._command)
        loop = asyncio.get_running_loop()
        for signum in FORWARDED_SIGNALS:
            on_signals(loop, [signum], partial(self._on_signal, signum))
        on_hangup(loop, reload=self._reloads.request, end=self._terminal_closed.set)
        reaping = asyncio.create_task(self._reap())
        try:
            self._promote(self._start_member(self._launch))
            return await self._supervise()
        finally:
            reaping.cancel()
            for child in self._children:
                await child.kill()

    async def _supervise(self) -> int:
        await run_together(
            [
                asyncio.wait([self._command.exited]),
                self._member_ended.wait(),
                self._terminal_closed.wait(),
                self._deploy_on_request(),
            ],
            until=asyncio.FIRST_COMPLETED,
        )
        if self._member_ended.is_set():
            status = self._member.exited.result()
            _logger.error("the member has ended with status %d, so the command is stopped", status)
            await self._command.terminate(_STOP_TIMEOUT)
            return status or Exit.FAILED
        if not self._command.exited.done():
            await self._hang_up()
        # systemd takes a death by SIGHUP for success, so a deploy would leave the node down.
        if not (self._has_sent_hangup and self._command.fatal_signal in HANGUP_SIGNALS):
            self.fatal_signal = self._command.fatal_signal
        _logger.info("the command has ended with status %d", self._command.exited.result())
        await self._command.terminate(_STOP_TIMEOUT)  # A shell may have left the server running.
        if self._is_stopping:
            self._member.send(Request.SHUT_DOWN)
        await self._member.stop(self._member_stop_timeout)
        return self._command.exited.result() or self._member.exited.result()

    async def _hang_up(self) -> None:
        """Stop the command because the terminal was closed.

        The command gets SIGHUP first. It may treat that as a request to reload, so SIGTERM follows.
        """
        _logger.info("the terminal is closed, so the command is stopped")
        for signum in HANGUP_SIGNALS:
            self._command.forward(signum)
        await asyncio.wait([self._command.exited], timeout=_HANGUP_TIMEOUT)
        await self._command.terminate(_STOP_TIMEOUT)

    def _on_signal(self, signum: int) -> None:
        # A script's background job ignores the Ctrl-C that is meant for the foreground.
        if signum in STOP_SIGNALS and signum not in at_start().ignored_signals:
            if signum == signal.SIGINT:
                self._interrupted_at = time.monotonic()
            else:
                self._is_terminated = True
                service_manager.stopping()
        self._command.forward(signum)

    async def _outlast_interrupt(self) -> None:
        """Wait until the command has kept running for `_INTERRUPT_TIMEOUT` after its last SIGINT.

        If the command exits, this call is cancelled.
        """
        while (interrupted_at := self._interrupted_at) is not None:
            await asyncio.sleep(interrupted_at + _INTERRUPT_TIMEOUT - time.monotonic())
            if self._interrupted_at == interrupted_at:
                self._interrupted_at = None

    def _start_member(self, launch: Launch) -> MemberProcess:
        member = MemberProcess(launch, on_edit=partial(self._reloads.request, is_explicit=False))
        self._children.append(member)
        return member

    def _promote(self, member: MemberProcess) -> None:
        """Make this process the current member. If it exits, the supervisor stops the command."""
        self._member = member
        member.exited.add_done_callback(self._on_member_exit)
        directory = os.path.realpath(self._launch.directory)
        _logger.info("the member is process %d, in %s", member.process.pid, directory)

    def _on_member_exit(self, _: object) -> None:
        self._member_ended.set()

    async def _deploy_on_request(self) -> None:
        if await self._member.receive(Notice.STARTED):
            self._reloads.listen()  # The data directory exists now.
            await run_in_thread(service_manager.ready)
            await self._reloads.serve(self._deploy)
        await asyncio.Event().wait()  # The member's exit ends the node.

    async def _deploy(self, is_explicit: bool) -> Result | None:
        """Carry out one reload: replace the member if its code has changed, and then send the command SIGHUP.

        ``is_explicit`` is False if ``--reload`` has noticed an edit, which needs no SIGHUP. Return the
        result, or None if the SIGHUP and the result are postponed because another reload is already waiting.
        """
        postponed, self._postponed = self._postponed, None
        await self._outlast_interrupt()
        answer = await self._reload_member()
        problems = self._member.problems
        if answer is None or self._is_stopping:
            return _STOPPING
        if answer is Notice.UNCHANGED:
            _logger.info("%s", UNCHANGED.message, extra={"event": "deploy_unchanged"})
        if is_explicit and await self._would_die_of_hangup():
            return _refused(_logged(_WITHOUT_HANDLER)).despite(problems)
        if answer is Notice.UNCHANGED:
            result = postponed or UNCHANGED
        else:
            result = await self._replace_member()
        if (is_explicit or postponed) and (result.is_success or result.outcome is Outcome.OFFLINE):
            if (more := await self._reload_command()) is None:
                self._postponed = result
                return None
            problems = problems + more
        return result.despite(problems)

    async def _replace_member(self) -> Result:
        if isinstance(successor := await self._start_successor(), str):
            return _refused(successor)
        self._member.exited.remove_done_callback(self._on_member_exit)
        await self._member.stop(self._member_stop_timeout)
        self._children.remove(self._member)
        self._promote(successor)
        successor.send(Request.START)
        try:
            if not await asyncio.wait_for(successor.receive(Notice.ONLINE), _ONLINE_TIMEOUT):
                return _STOPPING
        except TimeoutError:  # The workers' calls wait, or go to the other members.
            message = (
                f"the member runs the new code, but is not online after {_ONLINE_TIMEOUT:g} s; see "
                "`mosaik status` before you deploy to another host"
            )
            _logger.warning("%s", message, extra={"event": "deploy_offline"})
            return Result(Outcome.OFFLINE, message)
        message = "the new code is deployed"
        _logger.info("%s", message, extra={"event": "deployed"})
        return Result(Outcome.DEPLOYED, message)

    async def _would_die_of_hangup(self) -> bool:
        """Return True if SIGHUP would kill the command. Wait for the handler of one that has just started."""
        while await run_in_thread(is_killed_by, self._command.process.pid, HANGUP_SIGNALS[0]):
            if time.monotonic() >= self._started_at + _HANDLER_TIMEOUT:
                return True
            await asyncio.sleep(_HANDLER_INTERVAL)
        return False

    async def _reload_command(self) -> list[str] | None:
        """Send SIGHUP to the application's command, and return a message for each thing that went wrong.

        If another reload is already waiting, send nothing and return None. The command would load that
        reload's files before they have been checked.
        """
        hangup = HANGUP_SIGNALS[0]
        is_ignored = await run_in_thread(ignores_signal, self._command.process.pid, hangup)
        if self._is_stopping:
            return [_STOPPING.message]
        if self._reloads.is_requested:
            return None
        self._has_sent_hangup = True
        self._command.send_signal(hangup)
        if is_ignored:
            _logger.warning("%s", _IGNORED)
            return [_IGNORED]
        if self._reloads.is_awaited:
            # The command's exit cancels this wait, and fails the reload.
            await asyncio.sleep(_PROBATION)
        return []

    async def _reload_member(self) -> Notice | None:
        """Ask the member to reload its keys, and return its answer on whether its code on disk has changed.

        Return None if the member has exited.
        """
        self._member.send(Request.RELOAD)
        warning = asyncio.get_running_loop().call_later(
            _ANSWER_TIMEOUT,
            _logger.warning,
            "the member does not answer, so the deploy waits; if it hangs, restart `mosaik node`",
        )
        try:
            return await self._member.receive(Notice.CHANGED, Notice.UNCHANGED)
        finally:
            warning.cancel()

    async def _start_successor(self) -> MemberProcess | str:
        """Start a second member process with the new code, and return it once it has checked that code.

        The new process then waits for the old one to stop. If the start or the check fails, return the
        reason, which has already been logged.
        """
        if await run_in_thread(self._is_move_requested):
            return _logged("[storage] move_from has changed; restart `mosaik node` to move the log")
        try:
            successor = self._start_member(replace(self._launch, is_successor=True))
        except OSError as error:
            return _logged(f"cannot start a member: {error}")
        try:
            if not await asyncio.wait_for(successor.receive(Notice.ACCEPTED), _CHECK_TIMEOUT):
                reason = await successor.failure()
            elif self._is_stopping:
                reason = _logged("the command is stopping, and its last requests need the member")
            else:
                return successor
        except TimeoutError:
            reason = _logged(f"importing and checking the new code took over {_CHECK_TIMEOUT:g} s")
        await successor.kill()
        self._children.remove(successor)
        return reason

    def _is_move_requested(self) -> bool:
        """Return True if ``[storage] move_from``, which moves the log to another store, has got a new value.

        A deploy cannot carry out that move. It keeps the old storage URL, so the new member would apply the
        new store's options to the old store.
        """
        try:
            config = read_config(self._launch.config_file, arguments=self._launch.arguments)
        except ConfigError:  # The successor reports it, unless its release knows more settings.
            return False
        return config.storage.move_from not in (None, "", self._move_from)

    async def _reap(self) -> None:
        while True:
            reap_orphans({each.process.pid for each in self._children if not each.exited.done()})
            await asyncio.sleep(_REAP_INTERVAL)
