"""A machine whose tasks run in child processes. Each child imports this module, so it is kept light."""

import os
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from pathlib import Path
from typing import Any

from mosaik import Machine, Rejected, Retry, TaskRun, blocking, command, query, task
from mosaik._util.spans import active_context
from mosaik.errors import MosaikError


@dataclass
class Invoice:
    day: date
    total: Decimal
    tags: set[str]


class HttpError(Exception):
    """It cannot be unpickled."""

    def __init__(self, status: int, url: str) -> None:
        super().__init__(f"{status} from {url}")


@task(process=True, concurrency=1)
def render(run: blocking.TaskRun, invoice: Invoice) -> Any:
    print("output is no message")
    assert run.group.execute(Studio.store(invoice)).result == invoice
    assert run.group.query(Studio.stored())[-1] == invoice
    try:
        run.group.execute(Studio.note(""))
    except Rejected:
        return Studio.note(str(os.getpid()))


@task(process=True, attempts=2, backoff=1000)
async def act(run: TaskRun, what: str) -> Any:
    assert await run.group.query(Studio.stored()) == []
    if what == "purge":
        return Studio.note(f"purged on {len((await run.group.purge()).members)} member")
    if what == "crash":
        os._exit(3)
    if what == "raise":
        raise HttpError(503, "bank")
    if what == "reject":
        raise Rejected("no")
    return Studio.note(active_context().hex()) if what == "trace" else what


@task(process=True, timeout=1000)
def hang(run: TaskRun, path: str) -> None:
    tool = subprocess.Popen([sys.executable, "-S", "-c", "import time; time.sleep(300)"])
    Path(f"{path}.new").write_text(f"{os.getpid()} {tool.pid}")
    os.replace(f"{path}.new", path)
    tool.wait()


@task(process=True, timeout=0.05, attempts=2, backoff=0, concurrency=1)
def overrun(run: TaskRun) -> None:
    time.sleep(300)


class Studio(Machine, name="studio", tasks=[render, act, hang, overrun]):
    invoices: list[Invoice] = []
    notes: list[str] = []

    @command
    def bill(self, invoice: Invoice) -> None:
        render.enqueue(invoice)

    @command
    def order(self, what: str) -> str:
        return overrun.enqueue() if what == "overrun" else act.enqueue(what)

    @command
    def start_hanging(self, path: str) -> str:
        return hang.enqueue(path)

    @command
    def store(self, invoice: Invoice) -> Invoice:
        self.invoices.append(invoice)
        return self.invoices[-1]

    @command
    def note(self, text: str) -> None:
        if not text:
            raise Rejected("empty")
        self.notes.append(text)

    @query
    def stored(self) -> list[Invoice]:
        return self.invoices

    @query
    def noted(self) -> list[str]:
        return self.notes


def note_failure(error: str) -> Any:
    return Studio.note(error)


@task(process=True, cron="0 3 * * *", timezone="Europe/Berlin", attempts=2, on_failure=note_failure)
def close_the_day(run: blocking.TaskRun) -> None:
    if run.attempt == 1:
        raise Retry(after=77)
    run.group.execute(Studio.note(f"{run.scheduled_at:%H:%M} {run.scheduled_at.tzinfo}"))
    os._exit(3)


class NightlyStudio(Studio, tasks=[close_the_day]):
    pass


class Short(Rejected):
    missing: int

    def __init__(self, missing: int) -> None:
        super().__init__("too few")
        self.missing = missing


@task(process=True)
def make_mistakes(run: blocking.TaskRun) -> Any:
    wrong: Any = "one"
    many = [0] * 100_001
    mistakes: list[Callable[[], object]] = [
        lambda: run.group.execute(Clerk.take(wrong)),
        lambda: run.group.execute(Clerk.take(many)),
        lambda: run.group.query(Clerk.count(wrong)),
        lambda: run.group.query(Clerk.count(many)),
        lambda: run.group.execute(Clerk.take([]), idempotency_key=""),
        lambda: run.group.execute(Clerk.take([3])),
    ]
    for mistake in mistakes:
        try:
            mistake()
        except Short as short:
            run.group.execute(Clerk.note(f"Short by {short.missing}"))
        except MosaikError as error:
            run.group.execute(Clerk.note(type(error).__name__))
    return Clerk.take(many)


class Clerk(Studio, tasks=[make_mistakes], rejections=[Short]):
    @command
    def start(self) -> None:
        make_mistakes.enqueue()

    @command
    def take(self, amounts: list[int]) -> None:
        raise Short(sum(amounts))

    @query
    def count(self, amounts: list[int]) -> int:
        return len(amounts)
