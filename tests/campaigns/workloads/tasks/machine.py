"""A machine whose tasks post their ids to a `Receiver`, and return a command with its receipt."""

import asyncio
import os
import time
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection
from typing import Any, Final, Literal, NamedTuple

from mosaik import Machine, Rejected, Retry, TaskRun, command, query, task
from mosaik.machines import Task
from mosaik.state_machine.protocol.calls import Command

Ending = Literal["return", "reject", "raise"]

#: In a member's log file, this precedes the id of each task of a command that has returned.
EVALUATED: Final = "evaluated task "
_CALLS_PER_CRASH: Final = 50
_PAGE: Final = 1000
_webhook: Final = task(attempts=1000, backoff=0.02, timeout=5.0)


class Parcel(NamedTuple):
    """A task to enqueue. It works for ``seconds`` before its call and after it, so that faults hit both."""

    kind: str
    queue: str | None
    after: float
    seconds: float


@_webhook
async def post_on_loop(run: TaskRun, port: int, seconds: float) -> Command[None]:
    await asyncio.sleep(seconds)
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with closing(writer):
        writer.write(f"POST /{run.id} HTTP/1.0\r\n\r\n".encode())
        _, status, *_, body = (await reader.read()).split()
    await asyncio.sleep(seconds)
    return _confirmation(run, int(status), body)


@_webhook
def post_on_thread(run: TaskRun, port: int, seconds: float) -> Command[None]:
    time.sleep(seconds)
    status, body = post(port, run.id)
    time.sleep(seconds)
    return _confirmation(run, status, body)


@task(attempts=1000, backoff=0.02, timeout=5.0, process=True, concurrency=1)
def post_in_process(run: TaskRun, port: int, seconds: float) -> Command[None]:
    status, body = post(port, run.id)
    time.sleep(seconds)
    if status != HTTPStatus.OK:
        raise Retry(after=0.05)
    if int(body) % _CALLS_PER_CRASH == 0:
        os._exit(1)
    return _confirmation(run, status, body)


def _confirm_failure(error: str, port: int, seconds: float) -> Command[None]:
    """It raises for a task that has lost too many runs, which is then kept for the operator."""
    _, id, receipt, _ = error.split("|")
    return Outbox.confirm(id, int(receipt))


@task(attempts=1000, backoff=0.02, process=True, concurrency=1, on_failure=_confirm_failure)
def post_and_fail(run: TaskRun, port: int, seconds: float) -> None:
    """Only ``on_failure`` confirms it, so the checks of returned commands cover that too."""
    status, body = post(port, run.id)
    time.sleep(seconds)
    raise Rejected(f"|{run.id}|{int(body)}|") if status == HTTPStatus.OK else Retry(after=0.05)


@task(cron="* * * * *", timezone="Europe/Berlin", process=True)
def strike(run: TaskRun) -> Command[None]:
    time.sleep(1)
    return Outbox.record_minute(run.scheduled_at.timestamp())


KINDS: Final[dict[str, Task[[int, float], Any]]] = {
    "async": post_on_loop,
    "thread": post_on_thread,
    "process": post_in_process,
    "on_failure": post_and_fail,
}


def post(port: int, id: str) -> tuple[int, bytes]:
    with closing(HTTPConnection("127.0.0.1", port)) as connection:
        connection.request("POST", f"/{id}")
        response = connection.getresponse()
        return response.status, response.read()


def _confirmation(run: TaskRun, status: int, body: bytes) -> Command[None]:
    if status != HTTPStatus.OK:
        raise ConnectionError(f"the receiver answered {status}")
    return Outbox.confirm(run.id, int(body))


def on_evaluated(port: int, id: str) -> None:
    """Leave the only trace of a command that the leader has run and then lost."""
    print(f"{EVALUATED}{id}", flush=True)


class Outbox(Machine, name="outbox", tasks=[*KINDS.values(), strike]):
    """It keeps the queue of every task and the receipt of every confirmation, in the order of the log."""

    enqueued: list[tuple[str, str | None]] = []
    confirmed: list[tuple[str, int]] = []
    minutes: list[float] = []
    is_closed: bool = False

    @command
    def send(self, port: int, parcels: list[Parcel], ending: Ending) -> list[str]:
        ids: list[str] = []
        for parcel in parcels:
            function = KINDS[parcel.kind]
            request = function.using(queue=parcel.queue, after=parcel.after)
            ids.append(request.enqueue(port, parcel.seconds))
        if ending == "reject" or self.is_closed:
            raise Rejected("as ordered")
        if ending == "raise":
            raise ZeroDivisionError("as ordered")
        for id, parcel in zip(ids, parcels, strict=True):
            self.enqueued.append((id, parcel.queue))
            on_evaluated(port, id)
        return ids

    @command
    def confirm(self, id: str, receipt: int) -> None:
        self.confirmed.append((id, receipt))

    @command
    def record_minute(self, instant: float) -> None:
        self.minutes.append(instant)

    @command
    def refuse_more(self) -> None:
        """Decide every unknown outcome: a `send` that is not committed by now has no effect."""
        self.is_closed = True

    @query
    def enqueued_from(self, start: int) -> list[tuple[str, str | None]]:
        return self.enqueued[start : start + _PAGE]

    @query
    def confirmed_from(self, start: int) -> list[tuple[str, int]]:
        return self.confirmed[start : start + _PAGE]

    @query
    def minutes_from(self, start: int) -> list[float]:
        return self.minutes[start : start + _PAGE]
