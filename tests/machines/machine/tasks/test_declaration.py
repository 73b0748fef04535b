"""What an application can write, edit and test with `task`, and what it is told about its mistakes."""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from functools import wraps
from typing import Annotated, Any

import pytest

from mosaik import (
    ConfigError,
    DuplicateKey,
    IndexOf,
    Machine,
    Rejected,
    Table,
    TaskRun,
    command,
    query,
    task,
)
from mosaik.errors import CodecError
from mosaik.testing import MachineHarness, check_machine
from tests.machines.machine.tasks.support import SCRIPT, Bare, Office, Ticking, job, refuse


def machine_of(body: Callable[[], object], *tasks: Any) -> Any:
    class Probe(Machine, name="probe", tasks=tasks):
        @command
        def go(self) -> None:
            body()

        @query
        def ask(self) -> None:
            body()

    return Probe


def after_command(body: Callable[[], object], *tasks: Any) -> MachineHarness[Any]:
    machine = machine_of(body, *tasks)
    harness = MachineHarness[Any](machine)
    harness.execute(machine.go())
    return harness


def without_run(to: str) -> None: ...
def as_method(self: object, run: TaskRun) -> None: ...
def with_argument(run: TaskRun, to: str) -> None: ...
def with_callback(run: TaskRun, then: Callable[[], None]) -> None: ...


untyped: Any = job
MISTAKES: dict[str, Callable[[], object]] = {
    "must take `run: TaskRun`": lambda: task(without_run),
    "is a method": lambda: task(as_method),
    "is periodic": lambda: task(every=1)(with_argument),
    "attempts must be": lambda: task(attempts=0),
    "concurrency must be": lambda: task(concurrency=0),
    "task with_callback, argument 'then'": lambda: machine_of(int, task(with_callback)),
    "different tasks named": lambda: type(
        "Both", (Office, machine_of(int, task(name="job")(refuse))), {}
    ),
    "is no task": lambda: machine_of(int, with_argument),
    "two tasks are named": lambda: machine_of(int, job, task(name="job")(with_argument)),
    r"enqueue\(\) works only in a command": lambda: job.enqueue("a"),
    r"add tasks=\[job\]": lambda: after_command(lambda: job.enqueue("a")),
    r"write job\.enqueue": lambda: after_command(lambda: untyped("a"), job),
    "queue must be a str": lambda: untyped.using(queue=7),
    "cannot enqueue job.*Expected `str`": lambda: after_command(lambda: untyped.enqueue(1), job),
    "more than 1 MiB": lambda: after_command(lambda: job.enqueue("a" * 2**20), job),
}


@pytest.mark.parametrize("message", MISTAKES)
def test_mistake_is_refused_with_its_reason(message: str) -> None:
    with pytest.raises((ConfigError, CodecError), match=message):
        MISTAKES[message]()


def test_query_cannot_enqueue() -> None:
    machine = machine_of(lambda: job.enqueue("a"), job)
    with pytest.raises(ConfigError, match="only in a command"):
        MachineHarness[Any](machine).query(machine.ask())


def test_arguments_arrive_as_they_were_at_the_enqueue() -> None:
    @task
    def send(run: TaskRun, invoice: Invoice, *, copies: int = 1) -> None:
        received.append(repr((invoice, copies)))

    def body() -> None:
        send.enqueue(invoice, copies=2)
        invoice.lines.clear()

    at = datetime(2030, 1, 1, tzinfo=timezone(timedelta(hours=2)))
    invoice, received = Invoice({"z": Decimal("1.50"), "a": Decimal(2)}, at), list[str]()
    expected = repr((invoice, 2))
    after_command(body, send).run_tasks()
    assert received == [expected]


@dataclass
class Invoice:
    lines: dict[str, Decimal]
    at: datetime


def test_coroutine_behind_a_plain_decorator_is_awaited() -> None:
    async def send(run: TaskRun) -> None:
        refuse(run)

    @task
    @wraps(send)
    def wrapped(*args: Any) -> Any:
        return send(*args)

    with pytest.raises(ConnectionError):
        after_command(wrapped.enqueue, wrapped).run_tasks()


def test_pending_call_outlives_a_removal_a_new_name_and_a_new_argument() -> None:
    @task(name="job")
    def renamed(run: TaskRun, label: str, times: int = 2) -> Any:
        return Office.done(label * times)

    class Later(Bare, tasks=[renamed]):
        pass

    harness = MachineHarness(Office)
    harness.execute(Office.add("a"))
    harness.restart(Bare)
    assert (harness.run_tasks(), len(harness.tasks.list())) == (0, 1)
    harness.restart(Later)
    harness.run_tasks()
    assert harness.machine.finished == ["aa"]


def test_code_that_could_not_read_a_pending_call_is_refused() -> None:
    harness = after_command(lambda: job.enqueue("a"), job)
    with pytest.raises(ConfigError, match=r"argument job\(label\) was removed.*Retired"):
        harness.restart(machine_of(int, task(name="job")(with_argument)))


def test_period_follows_the_code() -> None:
    class Faster(Office, tasks=[task(name="tick", every=3)(refuse)]):
        pass

    harness = MachineHarness(Ticking)
    harness.advance(1)
    harness.restart(Faster)
    assert [it.delay for it in harness.tasks.list()] == [2]
    harness.restart(Office)
    assert not harness.tasks.list()


def test_harness_runs_tasks_on_request_and_keeps_a_failed_one() -> None:
    harness = MachineHarness(Office)
    SCRIPT.bodies["a"] = refuse
    id = harness.execute(Office.add("a", after=60))
    for delay in 60, 1, 2:
        assert [it[:4] for it in harness.tasks.list()] == [("job", {"label": "a"}, id, delay)]
        assert harness.run_tasks() == 0
        harness.advance(delay)
        with pytest.raises(ConnectionError):
            harness.run_tasks()
    assert [it.failures for it in harness.tasks.list(state="failed")] == [3]


def give_up(run: TaskRun) -> None:
    raise Rejected("no such address")


@pytest.mark.parametrize("body", [give_up, repr])
async def test_rejection_or_a_result_that_is_no_command_is_not_retried(body: Any) -> None:
    harness = MachineHarness(Office)
    SCRIPT.bodies["a"] = body
    harness.execute(Office.add("a"))
    with pytest.raises((Rejected, CodecError), match=r"no such address|a value of type str"):
        await harness.run_tasks_async()
    assert [it.state for it in harness.tasks.list()] == ["failed"]


@pytest.mark.slow
def test_check_machine_runs_no_task() -> None:
    class Eager(Machine, name="eager", tasks=[job, task(every=1)(refuse)]):
        @command
        def go(self) -> None:
            job.enqueue("a")

    check_machine(Eager, examples=2)
    assert not SCRIPT.runs


class Billing(Office):
    invoices: dict[int, Invoice] = {}
    by_time: Annotated[Table[datetime, int], IndexOf("invoices", "at", unique=True)]

    @command
    def done(self, label: str) -> None:
        self.invoices[len(self.invoices)] = Invoice({}, datetime(2030, 1, 1, tzinfo=UTC))
        self.schedule(Billing.done(label), after=1, key=label)


def test_duplicate_key_without_a_caller_fails_the_task_or_timer() -> None:
    harness = MachineHarness(Billing)
    harness.execute(Office.add_all(["a", "b"]))
    with pytest.raises(DuplicateKey):
        harness.run_tasks()
    assert [it.arguments for it in harness.tasks.list(state="failed")] == [{"label": "b"}]
    for _ in range(2):
        with pytest.raises(DuplicateKey):
            harness.advance(1)


def test_task_that_returns_a_retired_command_is_kept() -> None:
    class Retiring(Office, version=2):
        @command(retired=2)
        def done(self, label: str) -> None: ...

    harness = MachineHarness(Retiring)
    harness.execute(Office.add("a"))
    with pytest.raises(CodecError, match="retired"):
        harness.run_tasks()
    assert harness.tasks.list(state="failed")
