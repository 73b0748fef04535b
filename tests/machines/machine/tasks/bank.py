"""A machine whose task, and the command that follows it, can be made to fail."""

from typing import Any, Final

from mosaik import TaskRun, command, task
from tests.machines.machine.tasks.support import SCRIPT, Office

#: What `Bank.settle` raises, one per call.
FAULTS: Final[list[Exception]] = []


def give_up(error: str, label: str) -> Any:
    return Bank.settle(f"{label}: {error}")


@task(attempts=1, on_failure=give_up)
async def pay(run: TaskRun, *, label: str) -> Any:
    return SCRIPT.call(run, label)


class Bank(Office, tasks=[pay]):
    @command
    def order(self, label: str, key: str = "") -> None:
        pay.using(key=key or label).enqueue(label=label)

    @command
    def revoke(self, key: str) -> None:
        pay.cancel(key)

    @command
    def settle(self, text: str) -> None:
        self.finished.append(text)
        if FAULTS:
            raise FAULTS.pop()
