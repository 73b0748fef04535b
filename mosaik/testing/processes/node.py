"""One node of a cluster: a real process that a test starts, asks, freezes and kills."""

from __future__ import annotations

import json
import os
import signal
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from mosaik.primitives.ids import PeerId
from mosaik.testing.processes.process import Process, ProcessEvent, SignalSender

__all__ = ["DEFAULT_TIMEOUT", "ClusterNode"]

#: How long anything that is awaited may take, in seconds.
DEFAULT_TIMEOUT: Final = 30.0
#: Events that say whether a node takes commands.
_ONLINE_EVENTS: Final = {"online": True, "offline": False}


class ClusterNode:
    """One node of a cluster; the same node before and after it was killed.

    Attributes:
        name: ``node-1`` and so on.
        data_dir: its key, lock and store.
        address: where it listens.
        storage: the backend's name or URL that it was given.
        settings: the sections of its file of settings, which is written at each start.
    """

    def __init__(
        self,
        name: str,
        directory: Path,
        address: str,
        storage: str,
        settings: Mapping[str, Any],
        python: Sequence[str] = (sys.executable,),
        options: Sequence[str] = (),
        environ: Mapping[str, str] | None = None,
        kill: SignalSender = os.kill,
        result_type: Any = Any,
    ) -> None:
        self.name: Final = name
        self.data_dir: Final = directory / name
        self.address: Final = address
        self.storage: Final = storage
        self.settings: Final = settings
        self._result_type = result_type
        self._config_file = directory / f"{name}.toml"
        self._peer: PeerId | None = None
        command = [*python, "-m", "mosaik", "node", "--config", str(self._config_file)]
        command += ["--events", "--control", "--parent", str(os.getpid()), *options]
        log = directory / f"{name}.log"
        self.process: Final = Process(command, log=log, environ=environ, kill=kill)

    @property
    def peer(self) -> PeerId:
        """The node's id; known once it has been started."""
        assert self._peer is not None, f"{self.name} was never started"
        return self._peer

    @property
    def event_count(self) -> int:
        """How many events its present run has reported: for `until`, to wait for one that comes after."""
        return len(self.process.events)

    @property
    def is_running(self) -> bool:
        """Whether its process is there, stopped or not."""
        return self.process.is_running

    async def start(self) -> None:
        """Starts the node and returns once it listens.

        Raises:
            ProcessEnded: it ended instead; the message has what it said.
        """
        self._config_file.write_text(_to_toml(self.settings))
        await self.process.start()
        event = await self.process.wait_for_event("listening", timeout=DEFAULT_TIMEOUT)
        self._peer = PeerId(event["peer"])

    async def kill(self) -> None:
        """Ends the node with SIGKILL: it does nothing more, and closes nothing."""
        await self.process.kill()

    async def stop(self) -> None:
        """Asks the node to end, and waits for it."""
        await self.process.stop(DEFAULT_TIMEOUT)

    async def restart(self) -> None:
        """Kills the node and starts it again."""
        await self.kill()
        await self.start()

    def pause(self) -> None:
        """Freezes the node (SIGSTOP): it keeps its connections and answers nobody."""
        self.process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Lets a paused node go on (SIGCONT)."""
        self.process.send_signal(signal.SIGCONT)

    async def wait_for_event(
        self,
        match: str | Callable[[ProcessEvent], bool],
        *,
        after: int = 0,
        timeout: float = DEFAULT_TIMEOUT,
    ) -> ProcessEvent:
        """The first event of its present run that is wanted; see `Process.until`.

        Raises:
            ProcessEnded: the node ended, or the time passed, without it.
        """
        return await self.process.wait_for_event(match, after=after, timeout=timeout)

    async def execute(self, command: Any, *, timeout: float = DEFAULT_TIMEOUT) -> tuple[int, Any]:
        """Executes a command through this node; answers its index and the machine's result.

        Raises:
            RequestFailed: the node answered with an error, which the message names.
            msgspec.ValidationError: the result is not of the cluster's ``result_type``.
        """
        value = msgspec.to_builtins(command)
        reply = await self.process.request("execute", value=value, timeout=timeout)
        return reply["index"], self._convert_result(reply["result"])

    async def query(
        self, query: Any, *, strong: bool = True, timeout: float = DEFAULT_TIMEOUT
    ) -> Any:
        """Asks the state machine through this node.

        Raises:
            RequestFailed: the node answered with an error, which the message names.
            msgspec.ValidationError: the answer is not of the cluster's ``result_type``.
        """
        value = msgspec.to_builtins(query)
        reply = await self.process.request("query", value=value, strong=strong, timeout=timeout)
        return self._convert_result(reply)

    def _convert_result(self, reply: Any) -> Any:
        # A node answers in JSON, whose objects have names of text for keys.
        return msgspec.convert(reply, self._result_type, str_keys=True)

    async def wait_applied(self, index: int, *, timeout: float = DEFAULT_TIMEOUT) -> None:
        """Waits until this node has applied the log up to an index.

        Raises:
            ProcessEnded: it ended, or the time passed, before that.
        """
        await self.process.request("wait_applied", value=index, timeout=timeout)

    async def longest_stall(self, seconds: float) -> float:
        """Watches the node's event loop; the longest time, in seconds, that it did not turn."""
        stall: float = await self.process.request(
            "measure_stall", value=seconds, timeout=seconds + DEFAULT_TIMEOUT
        )
        return stall

    async def status(self) -> Mapping[str, Any]:
        """Where it stands: ``leader``, ``is_leader``, ``applied`` and ``log_position`` (term, index)."""
        status: Mapping[str, Any] = await self.process.request("status")
        return status

    @property
    def is_online(self) -> bool:
        """Whether it takes commands, by what it reported last."""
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
        """The term that it leads, online, by what it reported last; None when it does not."""
        events = reversed(self.process.events)
        leader = next((event for event in events if event["event"] == "leader"), None)
        if leader is None or not leader["is_leader"] or not self.is_online:
            return None
        term: int = leader["term"]
        return term

    async def wait_online(self, *, timeout: float = DEFAULT_TIMEOUT) -> None:
        """Returns once its last word is that it takes commands.

        Raises:
            ProcessEnded: it ended, or was silent for so many seconds, before that.
        """
        while not self.is_online:
            await self.wait_for_event(lambda _: True, after=self.event_count, timeout=timeout)

    async def wait_leader(self, *, timeout: float = DEFAULT_TIMEOUT) -> None:
        """Returns once its last word is that it leads and takes commands.

        Raises:
            ProcessEnded: it ended, or was silent for so many seconds, before that.
        """
        while self.leader_term is None:
            await self.wait_for_event(lambda _: True, after=self.event_count, timeout=timeout)

    def __repr__(self) -> str:
        return f"ClusterNode({self.name}, {self.address}, running={self.is_running})"


def _to_toml(sections: Mapping[str, Mapping[str, Any]]) -> str:
    # A JSON string, number or list of strings is one of TOML too.
    lines: list[str] = []
    for section, values in sections.items():
        lines += [
            f"[{section}]",
            *(f"{name} = {json.dumps(value)}" for name, value in values.items()),
            "",
        ]
    return "\n".join(lines)
