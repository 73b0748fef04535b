"""Events for another program, as JSON lines, in the order in which they happen.

What whoever started a node may ask of it over its standard input, one JSON object a line.

Requests are ``{"id": 1, "op": "query", "value": …}``; each is answered by an ``answer`` event with the
same id and a ``result`` or an ``error``. A line that is no request is answered without an id. The end of the
input asks the node to stop.
"""

from __future__ import annotations

import asyncio
import json
import os
import select
import sys
import time
from collections.abc import Callable
from queue import SimpleQueue
from threading import Thread
from typing import Any, Final, Literal

import msgspec

from mosaik.groups import Consistency, Group
from mosaik.machines import StateMachine

__all__ = ["EventWriter", "Request", "answer_requests"]


#: Seconds that a node which ends leaves its reader for the last events.
_PATIENCE: Final = 2.0
#: Seconds between two attempts to write where there is no room.
_PAUSE: Final = 0.5


class EventWriter:
    """Writes events to what was standard output, from a thread of its own.

    A reader that has stopped reading blocks that thread and not the node, nor its end. What the application
    prints goes to standard error from now on. No program that it starts inherits the events' end, and keeps
    the reader waiting when the node has ended.
    """

    def __init__(self) -> None:
        sys.stdout.flush()
        # No buffered file: one that a blocked thread holds aborts the interpreter when that ends.
        self._output: Final = os.dup(sys.stdout.fileno())
        os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
        self._lines: Final[SimpleQueue[bytes]] = SimpleQueue()
        self._thread: Final = Thread(target=self._write, name="mosaik-events", daemon=True)
        self._thread.start()

    def report(self, event: str, **more: Any) -> None:
        """Tells of an event; does not wait."""
        self._lines.put(json.dumps({"event": event, **more}).encode() + b"\n")

    def close(self) -> None:
        """Waits for the last events to be written, for a while."""
        self._lines.put(b"")
        self._thread.join(_PATIENCE)

    def _write(self) -> None:
        read = True
        while line := self._lines.get():
            while line and read:
                try:
                    line = line[os.write(self._output, line) :]
                except (BrokenPipeError, ConnectionResetError):
                    read = False  # nobody reads any more
                except BlockingIOError:  # whoever has the other end too has changed it
                    select.select([], [self._output], [])
                except OSError:  # a file on a full disk
                    time.sleep(_PAUSE)  # nothing tells of room, and nobody waits for this thread


#: A longer line ends the conversation.
_MAX_LINE: Final = 64 * 1024 * 1024
#: How often a watched event loop is looked at, in seconds.
_TICK: Final = 0.002


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """One request.

    Attributes:
        id: comes back with the answer.
        op: ``execute`` and ``query`` take a command or query as ``value``; ``status`` tells where the
            node stands; ``transfer`` hands leadership over; ``reaches`` waits until it has applied the
            log up to ``value``; ``stall`` watches the event loop for
            ``value`` seconds and tells the longest time that it did not turn.
        value: as msgspec writes the machine's commands and queries in JSON.
        strong: whether a query must see everything acknowledged before it.
    """

    id: int
    op: Literal[
        "execute", "query", "wait_applied", "measure_stall", "status", "transfer_leadership"
    ]
    value: msgspec.Raw = msgspec.Raw(b"null")
    strong: bool = True


async def answer_requests(
    group: Group[Any, Any, Any], machine: StateMachine[Any, Any, Any], report: Callable[..., None]
) -> None:
    """Answers requests until standard input ends."""
    reader = asyncio.StreamReader(limit=_MAX_LINE)
    transport, _ = await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(reader), sys.stdin
    )
    try:
        async with asyncio.TaskGroup() as tasks:
            while line := await reader.readline():
                try:
                    request = msgspec.json.decode(line, type=Request)
                except (msgspec.MsgspecError, RecursionError) as error:
                    report(
                        "response", id=None, error=f"{type(error).__name__}: no request: {error}"
                    )
                    continue
                tasks.create_task(_answer(request, group, machine, report))
    finally:
        transport.close()


async def _longest_stall(seconds: float) -> float:
    """How long, in seconds, the event loop let a timer wait that was due."""
    loop = asyncio.get_running_loop()
    longest, end = 0.0, loop.time() + seconds
    while (now := loop.time()) < end:
        await asyncio.sleep(_TICK)  # the timer that is watched
        longest = max(longest, loop.time() - now - _TICK)
    return longest


async def _answer(
    request: Request,
    group: Group[Any, Any, Any],
    machine: StateMachine[Any, Any, Any],
    report: Callable[..., None],
) -> None:
    try:
        result = await _perform(request, group, machine)
        report("response", id=request.id, result=msgspec.to_builtins(result))
    except Exception as error:  # noqa: BLE001 - the application's query, or a result that JSON cannot write
        report("response", id=request.id, error=f"{type(error).__name__}: {error}")


async def _perform(
    request: Request, group: Group[Any, Any, Any], machine: StateMachine[Any, Any, Any]
) -> Any:
    match request.op:
        case "execute":
            command = msgspec.json.decode(request.value, type=machine.command_type)
            applied = await group.execute(command)
            return {"index": int(applied), "result": applied.result}
        case "query":
            query = msgspec.json.decode(request.value, type=machine.query_type)
            return await group.query(
                query, Consistency.STRONG if request.strong else Consistency.WEAK
            )
        case "wait_applied":
            index = msgspec.json.decode(request.value, type=int)
            return int(await group.when().committed().reaches(index))
        case "measure_stall":
            return await _longest_stall(msgspec.json.decode(request.value, type=float))
        case "transfer_leadership":
            await group.transfer_leadership()
            return None
        case "status":
            return {
                "leader": str(group.leader) if group.leader else None,
                "is_leader": group.is_leader,
                "applied": int(group.committed),
                "log_position": tuple(map(int, group.log_position)),
            }
