"""``mosaik node``: one node of one group, until it is told to stop; and what one that runs is asked."""

from __future__ import annotations

import asyncio
import ctypes
import gc
import logging
import os
import signal
import sys
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any, Final, TypeGuard, TypeVar

import click

from mosaik.cli.lazy import LazyCommand, LazyGroup
from mosaik.cli.local_classes import allow_local_stores, search_working_directory
from mosaik.cli.node.stdio import EventWriter, answer_requests
from mosaik.config import PATH_VARIABLE, Config
from mosaik.errors import ConfigError, GroupTerminated, LastVoter, OutcomeUnknown
from mosaik.groups import ConsensusConfig, Group, GroupKey
from mosaik.groups.runtime.lifecycle import ENDED
from mosaik.machines import Map, StateMachine
from mosaik.network import Network

__all__ = ["DEFAULT_FILE", "group_parts", "load_config", "node", "run", "serve", "text_map"]

T = TypeVar("T")
Report = Callable[..., None]

#: Read when neither ``--config`` nor the environment names a file.
DEFAULT_FILE: Final = "mosaik.toml"
_PR_SET_PDEATHSIG: Final = 1
#: Seconds for which the event loop may keep the interpreter while the store's thread waits for it after
#: a sync. Python's 5 ms are fifty syncs of a fast disk; this took a third off a loaded group's latency.
_SWITCH_INTERVAL: Final = 0.0005


_COMMANDS: Final = {
    "inspect": LazyCommand("mosaik.cli.node.status:inspect", "Show where a running node stands."),
    "backup": LazyCommand("mosaik.cli.node.status:backup", "Back up a running node's group."),
}


@click.group(cls=LazyGroup, lazy=_COMMANDS, invoke_without_command=True)
@click.pass_context
@click.option("--config", "path", type=click.Path(), help="The file of settings [./mosaik.toml].")
@click.option("--data-dir", help="The directory of the node's key, lock and store.")
@click.option("--listen", help="The address to listen on, host:port.")
@click.option("--bootstrap", multiple=True, help="The address of a node to begin with; repeatable.")
@click.option("--storage", help="A backend's name or a storage URL.")
@click.option("--key-file", help="The file with the group's key.")
@click.option("--machine", help="What makes the state machine, package.module:name.")
@click.option("--allow-group-access", is_flag=True, help="Accept group-accessible key files.")
@click.option(
    "--leave-on-shutdown/--no-leave-on-shutdown",
    default=None,
    help="On SIGTERM or SIGINT, leave the group and delete this node's log.",
)
@click.option("--events", is_flag=True, help="Say what happens on standard output, as JSON lines.")
@click.option("--control", is_flag=True, hidden=True, help="Answer requests on standard input.")
@click.option("--parent", type=int, hidden=True, help="Die with this process.")
@click.option(
    "--apply-trace", "trail", is_flag=True, hidden=True, help="Write down what the machine does."
)
def node(
    ctx: click.Context,
    path: str | None,
    data_dir: str | None,
    listen: str | None,
    bootstrap: tuple[str, ...],
    storage: str | None,
    key_file: str | None,
    machine: str | None,
    allow_group_access: bool,
    leave_on_shutdown: bool | None,
    events: bool,
    control: bool,
    parent: int | None,
    trail: bool,
) -> None:
    """Run one node of a group until SIGTERM or SIGINT, or ask one that runs."""
    if ctx.invoked_subcommand is not None:
        ctx.default_map = {name: {"path": path, "data_dir": data_dir} for name in _COMMANDS}
        return
    if parent is not None:
        _die_with(parent)
    arguments = {
        "network.data_dir": data_dir,
        "network.listen": listen,
        "network.bootstrap": list(bootstrap) or None,
        "network.allow_group_access": allow_group_access or None,
        "storage.url": storage,
        "group.key_file": key_file,
        "group.machine": machine,
        "group.leave_on_shutdown": leave_on_shutdown,
    }
    settings = partial(load_config, path, arguments)
    config = settings()
    logging.basicConfig(
        level=logging.INFO,
        format="%(asctime)s %(levelname)s %(name)s: %(message)s",
        stream=sys.stderr,
    )
    if config.group.has_tickets:
        # What it asks to have read is read in a moment.
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
    writer = EventWriter() if events else None
    try:
        report = writer.report if writer is not None else _log_event
        with _fatal_error_once():
            run(serve(config, report, reread=settings, control=control, trail=trail))
    finally:
        if writer is not None:
            writer.close()


@contextmanager
def _fatal_error_once() -> Generator[None]:
    """Hold back the log line of the error that ends the group, since the command prints that error last."""
    logger = logging.getLogger("mosaik.groups")
    held: list[logging.LogRecord] = []

    def passes(record: logging.LogRecord) -> bool:
        if record.msg != ENDED:
            return True
        held.append(record)
        return False

    logger.addFilter(passes)
    printed = False
    try:
        yield
    except GroupTerminated:
        printed = True
        raise
    finally:
        logger.removeFilter(passes)
        for record in held:
            if not printed:  # the node was stopping already, or failed in another way
                logger.handle(record)
            elif record.exc_info:
                logger.error("the state machine raised an exception", exc_info=record.exc_info)


def load_config(path: str | None, arguments: dict[str, Any]) -> Config:
    """The settings of a command that was started here.

    Raises:
        ConfigError: the file cannot be read, or a setting is wrong.
    """
    if path is None and PATH_VARIABLE not in os.environ and Path(DEFAULT_FILE).is_file():
        path = DEFAULT_FILE
    config = Config.load(path, arguments=arguments)
    allow_local_stores([config.storage.url or ""])
    return config


def run(main: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine on uvloop where that is installed, else on asyncio's own loop."""
    sys.setswitchinterval(_SWITCH_INTERVAL)
    with asyncio.Runner(loop_factory=_loop_factory()) as runner:
        return runner.run(main)


def _loop_factory() -> Callable[[], asyncio.AbstractEventLoop]:
    try:
        from uvloop import new_event_loop
    except ImportError:
        return asyncio.new_event_loop
    return new_event_loop


async def serve(
    config: Config,
    report: Report,
    *,
    reread: Callable[[], Config],
    control: bool = False,
    trail: bool = False,
) -> None:
    """Joins the configured group and stays until a signal comes or the group ends.

    Args:
        config: the settings.
        report: is called with an event's name and what belongs to it.
        reread: loads the settings again, when SIGHUP asks for that.
        control: answer requests on standard input, and stop when it ends.
        trail: write down what the machine does, for a test that compares replicas.

    Raises:
        MosaikError: a setting is missing, or the group ended by itself.
    """
    stop, renew = asyncio.Event(), asyncio.Event()
    loop = asyncio.get_running_loop()
    for signum in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(signum, stop.set)
    os.register_at_fork(after_in_child=_default_signals)
    key, machine = group_parts(config)
    if config.group.has_tickets:
        loop.add_signal_handler(signal.SIGHUP, renew.set)
    if trail and config.network.data_dir is not None:
        from mosaik.testing.checks.apply_trace import trace_machine

        machine = trace_machine(machine, config.network.data_dir)
    gc.collect()  # now, while nobody waits: it takes 15 ms
    async with Network.from_settings(config) as network:
        report("listening", peer=str(network.peer), addresses=list(network.addresses))
        builder = network.groups().with_key(key).with_state_machine(machine)
        async with builder.with_consensus_config(
            ConsensusConfig.from_mapping(config.consensus.settings())
        ).join() as group:
            # What is loaded by now stays. A full collection that walks it stalls the loop by 10 to 20 ms.
            gc.freeze()
            renewal = _renew_when(renew, network, reread)
            ends: list[Coroutine[Any, Any, Any]] = [_watch(group, report), stop.wait(), renewal]
            if control:
                ends.append(answer_requests(group, machine, report))
            async with _operated(network, group):
                await _first(ends)
            if config.group.leave_on_shutdown:
                await _leave(group, report)
    report("stopped")


def _default_signals() -> None:
    """Runs in a forked worker: a signal sent to it must not reach the node through the loop's socket."""
    signal.set_wakeup_fd(-1)
    for signum in (signal.SIGTERM, signal.SIGINT):
        signal.signal(signum, signal.SIG_DFL)


async def _leave(group: Group[Any, Any, Any], report: Report) -> None:
    """Leave the group before the node stops. If the group does not confirm that, keep the log."""
    try:
        await group.leave()
    except (LastVoter, OutcomeUnknown) as error:
        logging.getLogger("mosaik.node").warning(
            "could not leave the group, so this node stops and keeps its log: %s", error
        )
    else:
        report("left")


async def _renew_when(asked: asyncio.Event, network: Network, reread: Callable[[], Config]) -> None:
    """Reads tickets and keys again each time that the event is set."""
    while True:
        await asked.wait()
        asked.clear()
        network.renew_tickets(reread)


@asynccontextmanager
async def _operated(network: Network, group: Group[Any, Any, Any]) -> AsyncGenerator[None, None]:
    """Answers the node's operator, if the node has a directory to be found in."""
    if network.data_dir is None:
        yield
        return
    from mosaik.operator.server import serve_control_socket

    async with serve_control_socket(
        network.data_dir,
        group,
        network.peer,
        lambda: tuple(network.addresses),
        allow_group_access=network.config.network.allow_group_access,
    ):
        yield


async def _first(ends: list[Coroutine[Any, Any, Any]]) -> None:
    """Waits for the first of them, raises what it raised, and ends the others."""
    tasks = [asyncio.ensure_future(end) for end in ends]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            task.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def group_parts(config: Config) -> tuple[GroupKey, StateMachine[Any, Any, Any]]:
    """The configured group's key and a new state machine.

    Raises:
        ConfigError: a setting is missing or wrong.
    """
    if config.network.name is None:
        raise ConfigError("the node's network has no name; set [network] name")
    if config.group.key_file is None:
        raise ConfigError(
            "the group has no key; set [group] key_file, or make one with `mosaik key generate group.key`"
        )
    key = GroupKey.from_file(
        config.group.key_file, allow_group_access=config.network.allow_group_access
    )
    return key, make_machine(config.group.machine)


async def _watch(group: Group[Any, Any, Any], report: Report) -> None:
    """Reports each change of the leader and of being online, until the group ends."""
    await asyncio.gather(_watch_leader(group, report), _watch_online(group, report))


async def _watch_leader(group: Group[Any, Any, Any], report: Report) -> None:
    leader = await group.when().leader_elected()
    while True:
        changed = group.when().leader_changed()
        report("leader", peer=str(leader), is_leader=group.is_leader, term=group.term)
        leader = await changed


async def _watch_online(group: Group[Any, Any, Any], report: Report) -> None:
    while True:
        await group.when().online()
        report("online", applied=int(group.applied))
        await group.when().offline()
        report("offline")


def text_map() -> Map[str, str]:
    """The machine of a node that names none: a dictionary of text."""
    return Map(str, str)


def make_machine(name: str | None) -> StateMachine[Any, Any, Any]:
    """The state machine that ``package.module:name`` makes.

    Raises:
        ConfigError: there is no such thing, or it makes something else.
    """
    if name is None:
        return text_map()
    module, _, attribute = name.partition(":")
    search_working_directory()
    try:
        made: object = getattr(import_module(module), attribute)()
    except (ImportError, AttributeError, TypeError, ValueError) as error:
        # What is missing is the module itself, or one that it needs; and not a part of it, as in "orders.py".
        part = f"{module.partition('.')[0]}."
        missing = isinstance(error, ModuleNotFoundError) and not str(error.name).startswith(part)
        cure = (
            "start the node where that module lies, or set PYTHONPATH"
            if missing and attribute
            else "write it as package.module:name, where name can be called without arguments"
        )
        raise ConfigError(f"the state machine {name!r} cannot be made: {error}; {cure}") from error
    if not _is_machine(made):
        raise ConfigError(f"{name!r} makes a {type(made).__name__}, not a StateMachine")
    return made


def _is_machine(value: object) -> TypeGuard[StateMachine[Any, Any, Any]]:
    return isinstance(value, StateMachine)


def _log_event(event: str, **more: Any) -> None:
    words = "".join(f" {name}={value}" for name, value in more.items())
    logging.getLogger("mosaik.node").info("%s%s", event, words)


def _die_with(parent: int) -> None:
    """Asks the kernel to kill this process when its parent dies, however it dies (Linux)."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:  # it died before we asked
        sys.exit(1)
