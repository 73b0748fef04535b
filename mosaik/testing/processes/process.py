"""One real process that tells what happens to it, line by line, so that nobody has to sleep."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import signal
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, TypeGuard

from mosaik.errors import MosaikError

__all__ = ["NotRunning", "Process", "ProcessEnded", "ProcessEvent", "RequestFailed", "SignalSender"]

#: What a process reports: ``event`` and whatever belongs to it.
ProcessEvent = Mapping[str, Any]
#: Sends a signal to a process.
SignalSender = Callable[[int, signal.Signals], None]

#: A longer line is no event. An answer may carry a whole state.
_MAX_LINE: Final = 256 * 1024 * 1024
#: How much of what a process said last goes into an error.
_LOG_TAIL_BYTES: Final = 4000
#: Seconds after which a signal that found nobody is sent again, and for how long.
_SIGNAL_RETRY_INTERVAL: Final = 0.05
_SIGNAL_TIMEOUT: Final = 30.0


class ProcessEnded(MosaikError):
    """A process ended, or stayed silent too long, while something was expected of it."""


class NotRunning(ProcessEnded):
    """There was no process to ask: nothing was asked."""


def _has_name(name: str) -> Callable[[ProcessEvent], bool]:
    return lambda event: event.get("event") == name


class RequestFailed(MosaikError):
    """A process answered a request with an error.

    Attributes:
        kind: the name of the error's type, such as ``OutcomeUnknown``.
    """

    def __init__(self, message: str) -> None:
        super().__init__(message)
        self.kind: Final = message.partition(":")[0]


class Process:
    """A child process whose standard output is a stream of events, one JSON object a line.

    Args:
        command: program and arguments.
        log: the file that its standard error is added to.
        environ: variables over this process's own.
        kill: sends a signal; for a command that only waits for what runs elsewhere.
    """

    def __init__(
        self,
        command: Sequence[str],
        *,
        log: Path,
        environ: Mapping[str, str] | None = None,
        kill: SignalSender = os.kill,
    ) -> None:
        self._command = list(command)
        self._log = log
        self._environ = dict(environ or {})
        self._kill = kill
        self._child: asyncio.subprocess.Process | None = None
        self._reader: asyncio.Task[None] | None = None
        self._event_arrived = asyncio.Condition()
        self._pending: dict[int, asyncio.Future[Any]] = {}
        self._requests = itertools.count(1)
        self.events: list[ProcessEvent] = []
        """What the present run has reported so far."""

    @property
    def is_running(self) -> bool:
        """Whether there is a process, stopped or not."""
        return self._child is not None and self._child.returncode is None

    @property
    def exit_status(self) -> int | None:
        """How the last run ended, negative for a signal; None while it runs, or before the first."""
        return None if self._child is None else self._child.returncode

    @property
    def pid(self) -> int:
        """The process's id.

        Raises:
            ProcessEnded: there is no process.
        """
        if self._child is None or self._child.returncode is not None:
            raise ProcessEnded(f"{self._command} is not running")
        return self._child.pid

    async def start(self) -> None:
        """Starts it anew; what the run before reported is forgotten."""
        assert not self.is_running, "the process is running"
        self.events = []
        # Of this event loop; the run before may have had another one.
        self._event_arrived = asyncio.Condition()
        with self._log.open("ab") as log:
            self._child = await asyncio.create_subprocess_exec(
                *self._command,
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
                env={**os.environ, **self._environ},
                limit=_MAX_LINE,
            )
        self._reader = asyncio.create_task(
            self._read(self._child), name=f"events of {self._child.pid}"
        )

    async def _read(self, child: asyncio.subprocess.Process) -> None:
        assert child.stdout is not None
        while line := await child.stdout.readline():
            event = _parse_event(line)
            if event is None:
                # The application printed something; it belongs to what the process says to people.
                await asyncio.to_thread(self._append_to_log, line)
            elif event["event"] == "response":
                self._resolve_request(event)
            else:
                async with self._event_arrived:
                    self.events.append(event)
                    self._event_arrived.notify_all()
        await child.wait()
        for future in self._pending.values():
            if not future.done():
                future.set_exception(self._make_error("ended before it answered"))
        async with self._event_arrived:
            self._event_arrived.notify_all()

    def _append_to_log(self, line: bytes) -> None:
        with self._log.open("ab") as log:
            log.write(line)

    def _resolve_request(self, event: ProcessEvent) -> None:
        future = self._pending.get(event["id"])
        if future is None or future.done():
            return
        if "error" in event:
            future.set_exception(RequestFailed(event["error"]))
        else:
            future.set_result(event["result"])

    async def request(self, op: str, *, timeout: float = 30.0, **fields: Any) -> Any:
        """Asks the process for something over its standard input, and awaits the answer.

        Raises:
            RequestFailed: it answered with an error.
            ProcessEnded: it ended, or the time passed, without an answer.
            ValueError: the request has a number that JSON has not, such as infinity.
        """
        if self._child is None or self._child.stdin is None or not self.is_running:
            raise NotRunning(str(self._make_error(f"is not there to be asked for {op!r}")))
        request_id = next(self._requests)
        line = json.dumps({"id": request_id, "op": op, **fields}, allow_nan=False)
        future = self._pending[request_id] = asyncio.get_running_loop().create_future()
        self._child.stdin.write(line.encode() + b"\n")
        try:
            async with asyncio.timeout(timeout):
                return await future
        except TimeoutError as error:
            raise self._make_error(f"did not answer {op!r} within {timeout} s") from error
        finally:
            del self._pending[request_id]

    async def wait_for_event(
        self, match: str | Callable[[ProcessEvent], bool], *, after: int = 0, timeout: float = 30.0
    ) -> ProcessEvent:
        """The first event that is wanted, of those reported and those to come.

        Args:
            wanted: the event's name, or what it has to fulfil.
            after: skip so many of the present run's events.
            timeout: seconds.

        Raises:
            ProcessEnded: the process ended, or the time passed, without it.
        """
        matches = _has_name(match) if isinstance(match, str) else match
        description = repr(match) if isinstance(match, str) else "what was waited for"
        position = after
        try:
            async with asyncio.timeout(timeout), self._event_arrived:
                while True:
                    for event in self.events[position:]:
                        if matches(event):
                            return event
                    position = max(position, len(self.events))
                    if self._reader is None or self._reader.done() or not self.is_running:
                        raise self._make_error(f"ended before {description}")
                    await self._event_arrived.wait()
        except TimeoutError as error:
            raise self._make_error(f"did not report {description} within {timeout} s") from error

    def send_signal(self, signum: signal.Signals) -> None:
        """Sends it a signal.

        Raises:
            ProcessEnded: there is no process. ProcessLookupError: it has just ended, or not begun yet.
        """
        self._kill(self.pid, signum)

    async def kill(self) -> None:
        """Ends it with SIGKILL and waits until it is gone. Killing twice does nothing.

        Raises:
            ProcessEnded: it runs elsewhere, and no signal gets there.
        """
        await self._end(signal.SIGKILL)

    async def stop(self, timeout: float = 30.0) -> int:
        """Asks it to end, waits, and answers its exit status; kills it when the time has passed.

        Raises:
            ProcessEnded: it had to be killed.
        """
        try:
            async with asyncio.timeout(timeout):
                return await self._end(signal.SIGTERM)
        except TimeoutError as error:
            await self.kill()
            raise self._make_error(f"did not stop within {timeout} s") from error

    async def wait(self) -> int:
        """Waits until it has ended by itself, and answers its exit status."""
        assert self._child is not None
        assert self._reader is not None
        await asyncio.shield(self._reader)
        return await self._child.wait()

    async def _end(self, signum: signal.Signals) -> int:
        if self._child is None:
            return 0
        await self._deliver(signum)
        # A stopped process takes no other signal than SIGKILL before it goes on.
        if signum is not signal.SIGKILL:
            await self._deliver(signal.SIGCONT)
        return await self.wait()

    async def _deliver(self, signum: signal.Signals) -> None:
        """Sends a signal until it arrives or the process has ended: what runs elsewhere begins later than
        the command that waits for it."""
        assert self._reader is not None
        deadline = time.monotonic() + _SIGNAL_TIMEOUT
        while self.is_running:
            try:
                if self._kill is os.kill:
                    return self.send_signal(signum)
                # The way is long. Clients go on meanwhile, or the signal would never meet a command.
                return await asyncio.to_thread(self._kill, self.pid, signum)
            except ProcessLookupError as error:
                if time.monotonic() > deadline:
                    raise self._make_error(f"cannot be sent {signum.name}: {error}") from error
            await asyncio.wait([self._reader], timeout=_SIGNAL_RETRY_INTERVAL)

    def _make_error(self, description: str) -> ProcessEnded:
        log_tail = (
            self._log.read_bytes()[-_LOG_TAIL_BYTES:].decode(errors="replace")
            if self._log.exists()
            else ""
        )
        status = self._child.returncode if self._child else None
        return ProcessEnded(
            f"{' '.join(self._command)}: {description} (exit status {status}); its last events: "
            f"{self.events[-5:]}; it said:\n{log_tail}"
        )


def _parse_event(line: bytes) -> ProcessEvent | None:
    """The event that a line reports, or None when it reports none."""
    try:
        # Not msgspec, which knows neither infinity nor half a character.
        event: object = json.loads(line)
    except (ValueError, RecursionError):
        return None
    return event if _is_event(event) else None


def _is_event(value: object) -> TypeGuard[ProcessEvent]:
    return isinstance(value, dict) and "event" in value
