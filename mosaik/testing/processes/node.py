"""One node process of a test cluster, and its disk."""

import json
import os
import sys
from base64 import b64decode
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Any, Final, NamedTuple, cast

from msgspec.structs import replace

from mosaik._system.mounts import ASSUME_DISK_VARIABLE
from mosaik._system.processes import Signals
from mosaik.config import Config
from mosaik.encoding.codec import to_json
from mosaik.errors import ERROR_RESULTS, ConfigError
from mosaik.primitives.ids import PeerId
from mosaik.primitives.position import Applied
from mosaik.testing.faults import (
    MAX_DELAY,
    DiskFaults,
    read_failed_syncs,
    read_faults,
    write_faults,
)
from mosaik.testing.processes.forked import fork_node
from mosaik.testing.processes.machine_names import MachineSource, import_name
from mosaik.testing.processes.measuring import is_measured, with_coverage
from mosaik.testing.processes.process import MAX_LINE, Child, Process, ProcessEnded, ProcessEvent
from mosaik.testing.processes.results import ResultReader
from mosaik.testing.report.masking import mask_for
from mosaik.testing.report.timeline import Lane, Track

#: The default timeout for waits and requests, in seconds.
DEFAULT_TIMEOUT: Final = 30.0
#: The events that change whether a node is online, and the state after each.
_ONLINE_EVENTS: Final = {"online": True, "offline": False}
#: Seconds for a node to save its coverage. One that hangs is killed without it.
_COVERAGE_TIMEOUT: Final = 10.0


class NodeResult(NamedTuple):
    """The result of `ClusterNode.execute`. As with a `Group`'s `Applied`, `int()` gives the index.

    Attributes:
        index: The command's log index.
        result: The state machine's result.
    """

    index: int  # type: ignore[assignment]  # shadows the unused tuple.index
    result: Any

    def __int__(self) -> int:
        return self.index

    def __bool__(self) -> bool:
        return bool(Applied(self.index, self.result))  # It raises, as it does for a `Group`.


class _NodeProcess(Process):
    """A node's process, which records its role changes and its exit for the report of a failed test."""

    def __init__(
        self,
        command: Sequence[str],
        environ: Mapping[str, str] | None,
        lane: Lane,
        record_role: Callable[[ProcessEvent], None],
    ) -> None:
        # A test's directory need not last, so the test must go the same way on tmpfs as on a disk.
        environ = {ASSUME_DISK_VARIABLE: "1", **(environ or {})}
        super().__init__(command, log=lane.log, environ=environ, inherit_settings=False)
        self._lane: Final = lane
        self._record_role: Final = record_role

    async def _spawn(self, environ: Mapping[str, str], log: IO[bytes]) -> Child:
        environ = with_coverage(environ)
        forked = await fork_node(self._command, environ, log, MAX_LINE)
        return forked or await super()._spawn(environ, log)

    def _on_event(self, event: ProcessEvent) -> None:
        self._record_role(event)

    def _on_exit(self, status: int) -> None:
        self._lane.go_down(f"exited with status {status}")

    def _mask(self, text: str) -> str:
        return mask_for(self._lane.settings)(text)


class ClusterNode:
    """One node of a `Cluster`. The object and the node's identity persist across restarts.

    Attributes:
        name: `node-1`, `node-2` and so on.
        data_dir: The directory that holds the node's key, lock file and store.
        address: The address at which other nodes reach it.
        storage: The backend name or URL that it is configured with.
        settings: The sections of its configuration file, which is rewritten at each start.
            `MOSAIK_CONFIG` and the settings in the environment do not reach the node.
        process: The underlying `Process`.
    """

    def __init__(
        self,
        name: str,
        directory: Path,
        address: str,
        storage: str,
        settings: dict[str, Any],
        python: Sequence[str] = (sys.executable,),
        environ: Mapping[str, str] | None = None,
        start_timeout: float = DEFAULT_TIMEOUT,
    ) -> None:
        self.name: Final = name
        self.data_dir: Final = directory / name
        self.address: Final = address
        self.storage: Final = storage
        self.settings: Final = settings
        self._config_file = directory / f"{name}.toml"
        self._start_timeout = start_timeout
        self._peer: PeerId | None = None
        self._has_unsaved_coverage = False
        self._results = ResultReader()
        command = [*python, "-m", "mosaik", "node", "--config", str(self._config_file)]
        command += ["--events", "--control", "--parent", str(os.getpid())]
        self._lane: Final = Lane(name, directory / f"{name}.log", settings)
        self.process: Final[Process] = _NodeProcess(command, environ, self._lane, self._record_role)

    def _record_role(self, event: ProcessEvent) -> None:
        if not self._lane.is_up:  # The event was in the pipe when the node was killed.
            return
        if self.leader_term is not None:
            self._lane.record("role", "leader", f"leader in term {self.leader_term}")
        elif self.is_online:
            self._lane.record("role", "follower")
        elif event["event"] == "offline":
            self._lane.record("role", "offline")

    @property
    def peer(self) -> PeerId:
        """The node's peer id. It is available after the first `start`."""
        assert self._peer is not None, f"{self.name} was never started"
        return self._peer

    @property
    def event_count(self) -> int:
        """The number of events since the node last started.

        Pass it to `wait_for_event` as `after` to ignore the events reported so far.
        """
        return len(self.process.events)

    @property
    def is_running(self) -> bool:
        """Whether the process exists. A paused node counts as running."""
        return self.process.is_running

    def read_config(self) -> Config:
        """Return the configuration with which the node was last started.

        Raises:
            ConfigError: The node was never started, or a setting is invalid.
        """
        return Config.load(self._config_file, environ={})

    async def start(self, *, timeout: float | None = None) -> None:
        """Start the node and wait until it listens.

        Args:
            timeout: Seconds to wait. The default is the cluster's `start_timeout`.

        Raises:
            ProcessEnded: The node exited during startup, or the timeout expired. The message
                includes the end of its log.
        """
        timeout = self._start_timeout if timeout is None else timeout
        self._config_file.write_text(_to_toml(self.settings))
        await self.process.start()
        self._lane.start()
        event = await self.process.wait_for_event("listening", timeout=timeout)
        self._peer = PeerId(event["peer"])
        self._has_unsaved_coverage = is_measured(with_coverage(os.environ))

    async def kill(self) -> None:
        """Kill the node with SIGKILL, so that it flushes and closes nothing, and wait for it to exit."""
        try:
            await self._save_coverage()
        finally:
            self._lane.go_down("killed")
            await self.process.kill()

    async def _save_coverage(self) -> None:
        """Have the node write what coverage.py has measured, since a kill runs no exit handler.

        A graceful stop would write it too, but would hide a store that buffers its writes.
        """
        if self._has_unsaved_coverage and not self._lane.is_paused:
            self._has_unsaved_coverage = False
            with suppress(ProcessEnded):
                await self.process.request("save_coverage", timeout=_COVERAGE_TIMEOUT)

    async def stop(self, *, timeout: float = DEFAULT_TIMEOUT) -> None:
        """Stop the node gracefully with SIGTERM, and wait for it to exit.

        Args:
            timeout: Seconds to wait.

        Raises:
            ProcessEnded: The node did not exit in time and was killed.
        """
        if self.is_running:
            self._lane.fault("mark", "told to stop")
        await self.process.stop(timeout)

    async def restart(self) -> None:
        """Kill the node with SIGKILL and start it again."""
        await self.kill()
        await self.start()

    async def deploy(self, machine: MachineSource) -> None:
        """Stop the node gracefully, start it with another state machine, and wait until it is online.

        This is one step of a rolling upgrade or of a rollback. Later restarts keep the new machine.

        Args:
            machine: The state machine's class or factory, or the `package.module:name` of either. Its
                module must be on the cluster's `path`, or beside the cluster's first machine.

        Raises:
            ConfigError: No other process could import the class or factory. The node keeps running.
            ProcessEnded: The node exited or did not come online. The message includes the end of
                its log, which says so if the group refused the machine.
        """
        name = import_name(machine)
        await self.stop()
        self.settings["group"]["machine"] = name
        await self.start()
        await self.wait_online()

    def pause(self) -> None:
        """Pause the node with SIGSTOP. Its connections stay open, but it does not respond."""
        self.process.send_signal(Signals.SIGSTOP)
        self._lane.fault("pause", "paused")

    def resume(self) -> None:
        """Resume a paused node with SIGCONT."""
        self.process.send_signal(Signals.SIGCONT)
        self._lane.record("pause", "", "resumed")

    async def wait_for_event(
        self,
        match: str | Callable[[ProcessEvent], bool],
        *,
        after: int = 0,
        timeout: float = DEFAULT_TIMEOUT,
    ) -> ProcessEvent:
        """Return the first matching event since the node last started, waiting for it if necessary.

        Args:
            match: An event name such as `"online"`, or a predicate on events.
            after: The number of events to skip. See `event_count`.
            timeout: Seconds to wait.

        Raises:
            ProcessEnded: The node exited, or the timeout expired.
        """
        return await self.process.wait_for_event(match, after=after, timeout=timeout)

    async def execute(self, command: Any, *, timeout: float = DEFAULT_TIMEOUT) -> NodeResult:
        """Execute a command through this node.

        Args:
            command: The state machine command. It must be convertible to JSON.
            timeout: Seconds to wait for the reply.

        Returns:
            The pair of the command's log `index` and the state machine's `result`.

        Raises:
            Rejected: The state machine refused the command. The error has the machine's own class.
            CommandFailed: The command of a `Machine` raised or exceeded a limit.
            RequestFailed: The node replied with another error. `kind` is the name of the error's type.
            CodecError: The result has classes of a machine that this process cannot create.
            ProcessEnded: The node exited, or the timeout expired. The command may have been
                applied.
        """
        return NodeResult(*await self._call("execute", command, timeout=timeout))

    async def query(
        self, query: Any, *, strong: bool = True, timeout: float = DEFAULT_TIMEOUT
    ) -> Any:
        """Query the state machine through this node.

        Args:
            query: The state machine query. It must be convertible to JSON.
            strong: Make a linearizable read. If false, read the node's local state, which may be
                stale.
            timeout: Seconds to wait for the reply.

        Returns:
            The state machine's result.

        Raises:
            Rejected: The state machine refused the query. The error has the machine's own class.
            RequestFailed: The node replied with another error. `kind` is the name of the error's type.
            CodecError: The result has classes of a machine that this process cannot create.
            ProcessEnded: The node exited, or the timeout expired.
        """
        return (await self._call("query", query, strong=strong, timeout=timeout))[1]

    async def _call(self, op: str, request: object, **options: Any) -> tuple[Any, Any]:
        value, name = to_json(request), type(request).__name__
        reply = await self.process.request(op, value=value, class_name=name, **options)
        machine = self.settings.get("group", {}).get("machine")
        outcome = self._results.read(b64decode(reply["outcome"]), machine)
        if isinstance(outcome, ERROR_RESULTS):
            raise outcome
        return reply["index"], outcome

    async def wait_applied(self, index: int, *, timeout: float = DEFAULT_TIMEOUT) -> None:
        """Wait until this node has applied the log up to `index`.

        Args:
            index: A log index.
            timeout: Seconds to wait.

        Raises:
            ProcessEnded: The node exited, or the timeout expired.
        """
        await self.process.request("wait_applied", value=index, timeout=timeout)

    async def status(self) -> Mapping[str, Any]:
        """Return the node's status.

        Returns:
            A mapping with `leader` (the leader's peer id), `is_leader`, `applied` (the
            applied index), `restored` (the index of the snapshot from which the state was
            restored, or 0), `log_position` (the term and index of the last entry),
            `machine_version` (the version in force) and `capabilities` (the capabilities of its store, or
            None while the store is not open).
        """
        status: Mapping[str, Any] = await self.process.request("status")
        return status

    @property
    def is_online(self) -> bool:
        """Whether the node accepts commands, according to its latest report."""
        events = reversed(self.process.events)
        return next(
            (
                _ONLINE_EVENTS[event["event"]]
                for event in events
                if event["event"] in _ONLINE_EVENTS
            ),
            False,
        )

    @property
    def leader_term(self) -> int | None:
        """The term in which the node is the leader and online, according to its latest report, or None."""
        events = reversed(self.process.events)
        leader = next((event for event in events if event["event"] == "leader"), None)
        if leader is None or not leader["is_leader"] or not self.is_online:
            return None
        term: int = leader["term"]
        return term

    async def wait_online(self, *, timeout: float = DEFAULT_TIMEOUT) -> None:
        """Wait until `is_online` is true.

        Args:
            timeout: Seconds to wait for the node's next event.

        Raises:
            ProcessEnded: The node exited, or the timeout expired.
        """
        while not self.is_online:
            await self.wait_for_event(lambda _: True, after=self.event_count, timeout=timeout)

    async def wait_leader(self, *, timeout: float = DEFAULT_TIMEOUT) -> None:
        """Wait until the node reports that it is the leader and online.

        Args:
            timeout: Seconds to wait for the node's next event.

        Raises:
            ProcessEnded: The node exited, or the timeout expired.
        """
        while self.leader_term is None:
            await self.wait_for_event(lambda _: True, after=self.event_count, timeout=timeout)

    def __repr__(self) -> str:
        return f"ClusterNode({self.name}, {self.address}, running={self.is_running})"


class NodeDisk:
    """A handle for injecting faults into one node's disk. Get it from `Cluster.disk`.

    A fault takes effect at the node's next commit and persists across restarts. Several faults can
    be active at once.
    """

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir
        self._lane: Lane | None = None

    def _record(self, track: Track, text: str) -> None:
        if self._lane is not None:
            self._lane.fault(track, text)

    @property
    def failed_syncs(self) -> int:
        """The number of injected sync failures so far. Use it to assert that a fault occurred."""
        return read_failed_syncs(self._data_dir)

    def fail_sync(self, times: int = 1) -> None:
        """Make the sync of the next commits fail after their data has been written.

        The node acknowledges nothing from such a commit, and reopens its store. After three
        consecutive failures its group terminates and its process exits.

        Args:
            times: The number of syncs to fail, in addition to any that are still pending.
        """
        faults = read_faults(self._data_dir)
        until = max(faults.fail_until, self.failed_syncs) + times
        write_faults(self._data_dir, replace(faults, fail_until=until))
        self._record("mark", "next sync fails" if times == 1 else f"next {times} syncs fail")

    def fill(self) -> None:
        """Make every commit fail with `StorageFull` until `heal` is called."""
        write_faults(self._data_dir, replace(read_faults(self._data_dir), full=True))
        self._record("disk", "disk full")

    def slow_down(self, seconds: float) -> None:
        """Delay every commit until `heal` is called.

        Args:
            seconds: The delay per commit, from 0 to 60.

        Raises:
            ConfigError: The delay is out of range.
        """
        if not 0 <= seconds <= MAX_DELAY:
            raise ConfigError(f"the delay must be from 0 to {MAX_DELAY} s, not {seconds}")
        write_faults(self._data_dir, replace(read_faults(self._data_dir), delay=seconds))
        self._record("disk", f"disk slowed by {seconds:.2g} s")

    def heal(self) -> None:
        """Remove all faults, including sync failures that are still pending."""
        write_faults(self._data_dir, DiskFaults())
        if self._lane is not None:
            self._lane.record("disk", "", "disk healed")


def _to_toml(sections: Mapping[str, Mapping[str, Any]]) -> str:
    lines: list[str] = []
    for section, values in sections.items():
        lines += [
            f"[{section}]",
            *(f"{name} = {_toml_value(value)}" for name, value in values.items()),
            "",
        ]
    return "\n".join(lines)


def _toml_value(value: object) -> str:
    if isinstance(value, Mapping):
        items = cast("Mapping[str, object]", value).items()
        pairs = (f"{_toml_value(name)} = {_toml_value(each)}" for name, each in items)
        return f"{{{', '.join(pairs)}}}"
    # JSON strings, numbers and lists of strings are also valid TOML.
    return json.dumps(value, default=os.fspath)
