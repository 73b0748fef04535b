"""A machine whose commands and tasks do what a test says."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final

from mosaik import Machine, Rejected, TaskRun, command, query, task


class Script:
    """What the task with a label does. By default it returns `Office.done`."""

    def __init__(self) -> None:
        self.runs: list[tuple[str, TaskRun]] = []
        self.bodies: dict[str, Callable[[Any], Any]] = {}

    def clear(self) -> None:
        self.runs.clear()
        self.bodies.clear()

    @property
    def labels(self) -> list[str]:
        return [label for label, _ in self.runs]

    def call(self, run: TaskRun, label: str) -> Any:
        self.runs.append((label, run))
        return self.bodies[label](run) if label in self.bodies else Office.done(label)


SCRIPT: Final = Script()


@task(attempts=3, concurrency=2, timeout=1000)
async def job(run: TaskRun, label: str) -> Any:
    result = SCRIPT.call(run, label)
    waiting: Awaitable[Any] = result
    return await waiting if hasattr(result, "__await__") else result


@task(concurrency=1, timeout=3, backoff=0)
def chore(run: TaskRun, label: str) -> Any:
    return SCRIPT.call(run, label)


@task(every=10, attempts=2)
async def tick(run: TaskRun) -> Any:
    return SCRIPT.call(run, "tick")


class Bare(Machine, name="office"):
    """The release before the tasks were listed."""

    finished: list[str] = []

    @command
    def add(
        self, label: str, after: float = 0, key: str | None = None, queue: str | None = None
    ) -> str:
        function = chore if label.startswith("chore") else job
        id = function.using(after=after, key=key, queue=queue).enqueue(label)
        self._judge(label, "")
        return id

    @command
    def add_all(self, labels: list[str], queue: str | None = None) -> None:
        for label in labels:
            with suppress(Rejected):
                self.add(label, queue=queue)

    @command
    def drop(self, key: str) -> None:
        job.cancel(key)

    @command
    def done(self, label: str) -> None:
        self.finished.append(label)
        self._judge(label, "later ")

    @query
    def listed(self) -> list[str]:
        return self.finished

    def _judge(self, label: str, when: str) -> None:
        if label == f"{when}rejected":
            raise Rejected(label)
        if label == f"{when}broken":
            raise KeyError(label)


class Office(Bare, tasks=[job, chore]):
    pass


class Ticking(Office, tasks=[tick]):
    pass


def refuse(run: TaskRun) -> None:
    raise ConnectionError("refused")
