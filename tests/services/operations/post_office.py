"""A machine with tasks, for the tests of what an operator can do about them."""

import asyncio
from typing import Final

from pydantic import SecretStr

from mosaik import Machine, TaskRun, command, query, task
from mosaik.machines import Command

PASSWORD: Final = SecretStr("hunter2")
#: The id of each run of `send` in this process.
RUNS: Final[list[str]] = []
#: Runs with these texts raise, or never end.
BROKEN: Final[set[str]] = set()
STUCK: Final[set[str]] = set()


@task(attempts=1, concurrency=2, timeout=86_400)
async def send(run: TaskRun, text: str, password: SecretStr) -> Command[None]:
    RUNS.append(run.id)
    if text in BROKEN:
        raise ValueError(f"cannot send {text}")
    if text in STUCK:
        await asyncio.Event().wait()
    return Office.confirm(run.id, password)


@task(every=0.2, attempts=1)
async def sweep(run: TaskRun) -> None:
    if "sweep" in BROKEN:
        raise OSError("cannot sweep")


class Closed(Machine, name="office"):
    """The same machine without its tasks."""

    confirmed: list[str] = []

    @command
    def post(self, text: str, queue: str | None = None, after: float = 0.0) -> str:
        return send.using(queue=queue, after=after).enqueue(text, PASSWORD)

    @command
    def confirm(self, id: str, password: SecretStr) -> None:
        self.confirmed.append(id)

    @query
    def sent(self) -> list[str]:
        return self.confirmed


class Office(Closed, tasks=[send]):
    pass


class Swept(Closed, tasks=[send, sweep]):
    pass


def reset() -> None:
    RUNS.clear()
    BROKEN.clear()
    STUCK.clear()
