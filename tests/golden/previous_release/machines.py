"""The application that both releases run."""

import asyncio
import os
import sys
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from enum import Enum
from importlib.metadata import entry_points
from itertools import count, islice
from pathlib import Path
from typing import Annotated, Any

from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider

import mosaik
from mosaik import (
    Consistency,
    Group,
    GroupTerminated,
    IndexOf,
    Machine,
    MosaikError,
    Rejected,
    Table,
    TaskRun,
    command,
    query,
    task,
)
from mosaik.machines import Map

#: The directory from which this process has imported mosaik. The versions of two releases may be equal.
SOURCE = str(Path(mosaik.__file__).parents[1])
_BACKENDS = entry_points(group="mosaik.storage")
#: The file, beside the members' configuration, to which each leader appends its fencing token.
TOKENS = "tokens"
_working: dict[object, asyncio.Future[Any]] = {}


def start_tracing() -> None:
    trace.set_tracer_provider(TracerProvider())


def traced_ledger() -> "Ledger":
    start_tracing()
    if sys.argv[1:2] == ["node"]:
        _work_on_members(Path(sys.argv[sys.argv.index("--config") + 1]).with_name(TOKENS))
    return Ledger()


def _work_on_members(path: Path) -> None:
    """Lead with `while_leader` and call `feed`. `mosaik node` gives its handles to no other code."""
    initialize = vars(Group)["__init__"]

    async def lead(group: Group[Any, Any, Any]) -> None:
        async def work(token: int) -> None:
            with path.open("a") as file:
                print(group.id, token, SOURCE, file=file)

        with suppress(GroupTerminated):
            await group.while_leader(work)

    def initialize_and_lead(group: Group[Any, Any, Any], running: Any) -> None:
        initialize(group, running)
        if group.id not in _working:
            feeding = [_feed(group)] if isinstance(running.machine, Ledger) else []
            _working[group.id] = asyncio.gather(lead(group), *feeding)

    setattr(Group, "__init__", initialize_and_lead)  # noqa: B010 - the type checkers refuse an assignment


async def _feed(group: Group[Any, Any, Any]) -> None:
    """Feed a burst of numbers whenever there are new receipts, so that it pauses when the clients do."""
    numbers, seen = count(1), 0
    with suppress(GroupTerminated):
        while True:
            await asyncio.sleep(0.1)
            try:
                before, seen = seen, await group.query(Ledger.size(), Consistency.WEAK)
                burst = islice(numbers, 20 if seen != before else 0)
                calls = [group.feed(Ledger.note(os.getpid(), SOURCE, each)) for each in burst]
                await asyncio.gather(*calls, return_exceptions=True)
            except GroupTerminated:
                raise
            except MosaikError:
                continue  # This member is not ready. A command of `feed` may be lost in any case.


def read_tokens(directory: Path) -> dict[str, list[tuple[int, str]]]:
    """Return each group's tokens in the order of their use, each with the `SOURCE` of its leader."""
    tokens: dict[str, list[tuple[int, str]]] = {}
    with suppress(FileNotFoundError):
        for line in (directory / TOKENS).read_text().splitlines():
            group, token, source = line.split(" ", 2)
            tokens.setdefault(group, []).append((int(token), source))
    return tokens


def _trace_id() -> int:
    """Return the id of the active trace, or 0."""
    return trace.get_current_span().get_span_context().trace_id


def describe_process() -> tuple[list[str], dict[str, str]]:
    """Return the directories of all loaded modules of mosaik, and the entry points of the backends."""
    modules = [each for name, each in [*sys.modules.items()] if name.split(".")[0] == "mosaik"]
    sources = {each.__file__.rpartition("/mosaik/")[0] for each in modules if each.__file__}
    return sorted(sources), {each.name: each.value for each in _BACKENDS}


class Currency(Enum):
    EUR = "euro"
    JPY = "yen"


@dataclass(frozen=True)
class Payment:
    payer: str
    number: int
    amount: Decimal
    currency: Currency
    made_at: datetime


@dataclass
class Receipt:
    position: int
    payment: Payment
    #: The `SOURCE` of the leader that ran the command.
    leader: str
    trace_id: int


class Declined(Rejected):
    def __init__(self, payment: Payment) -> None:
        super().__init__(f"payment {payment.number} is declined")
        self.payment = payment


@task
async def notify(run: TaskRun, position: int) -> Any:
    return Ledger.mark_notified(position, SOURCE)


class Ledger(Machine, name="ledger", tasks=[notify], events=[Payment], rejections=[Declined]):
    """A command, timer or task that takes effect twice leaves a second row."""

    receipts: dict[int, Receipt] = {}
    by_leader: Annotated[Table[tuple[str, int], int], IndexOf("receipts", "leader")]
    #: The position of each receipt whose task has run, and the `SOURCE` that ran it.
    notified: dict[int, tuple[int, str]] = {}
    settled: dict[int, int] = {}
    #: The trace in which each receipt's timer has fired.
    timer_traces: dict[int, int] = {}
    #: The last number that each process has fed, and the numbers that came twice or out of order.
    fed: dict[int, int] = {}
    misordered: dict[int, int] = {}
    #: How many numbers were fed, by the `SOURCE` of the member and that of the leader.
    fed_between: dict[tuple[str, str], int] = {}

    @command
    def pay(self, payment: Payment) -> Receipt:
        position = len(self.receipts)
        self.receipts[position] = Receipt(position, payment, SOURCE, _trace_id())
        notify.enqueue(position)
        self.emit(payment.payer, payment)
        self.schedule(Ledger.settle(position), after=0.2, key=f"settle/{position}")
        # This timer never fires, so every snapshot and every later leader must have it.
        self.schedule(Ledger.settle(position), after=86400, key=SOURCE)
        return self.receipts[position]

    @command
    def decline(self, payment: Payment) -> None:
        self.pay(payment)
        raise Declined(payment)

    @command
    def fail(self, payment: Payment) -> None:
        self.pay(payment)
        raise LookupError(f"no account for payment {payment.number}")

    @command
    def settle(self, position: int) -> None:
        self.settled[len(self.settled)] = position
        self.timer_traces[position] = _trace_id()

    @command
    def mark_notified(self, position: int, source: str) -> None:
        self.notified[len(self.notified)] = position, source

    @command
    def note(self, process: int, source: str, number: int) -> None:
        if number <= self.fed.get(process, 0):
            self.misordered[process] = number
        self.fed[process] = number
        self.fed_between[source, SOURCE] = self.fed_between.get((source, SOURCE), 0) + 1

    @query
    def notes(self) -> tuple[list[tuple[str, str]], list[int]]:
        return [*self.fed_between], [*self.misordered.values()]

    @query
    def size(self) -> int:
        return len(self.receipts)

    @query
    def notifications(self) -> list[tuple[int, str]]:
        return [*self.notified.values()]

    @query
    def indexed(self) -> list[tuple[str, int]]:
        return [*self.by_leader]

    @query
    def traced(self) -> list[tuple[Receipt, int]]:
        return [(self.receipts[at], id) for at, id in self.timer_traces.items() if id]

    @query
    def receipt(self, position: int) -> Receipt:
        return self.receipts[position]

    @query
    def unsettled(self) -> int:
        return len(self.receipts) - min(len(self.settled), len(self.notified))

    @query
    def contents(self) -> tuple[list[Receipt], list[int]]:
        return [*self.receipts.values()], [*self.settled.values()]

    @query
    def process(self) -> tuple[list[str], dict[str, str]]:
        return describe_process()


def numbers() -> Map[str, int]:
    return Map(str, int)
