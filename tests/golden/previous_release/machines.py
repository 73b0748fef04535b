"""The application that both releases run."""

import sys
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from importlib.metadata import entry_points
from pathlib import Path

from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider

import mosaik
from mosaik import Machine, Rejected, command, query

#: The directory from which this process has imported mosaik. The versions of two releases may be equal.
SOURCE = str(Path(mosaik.__file__).parents[1])
_BACKENDS = entry_points(group="mosaik.storage")


def start_tracing() -> None:
    trace.set_tracer_provider(TracerProvider())


def traced_ledger() -> "Ledger":
    start_tracing()
    return Ledger()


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

    def __repr__(self) -> str:
        # 0.10.0 keeps the instant of a datetime, but not its offset.
        made_at = self.made_at.astimezone(UTC)
        return repr((self.payer, self.number, self.amount, self.currency, made_at))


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


class Ledger(Machine, name="ledger"):
    """A command or a timer that takes effect twice leaves a second row."""

    receipts: dict[int, Receipt] = {}
    settled: dict[int, int] = {}
    #: The trace in which each receipt's timer has fired.
    timer_traces: dict[int, int] = {}

    @command
    def pay(self, payment: Payment) -> Receipt:
        position = len(self.receipts)
        self.receipts[position] = Receipt(position, payment, SOURCE, _trace_id())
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
    def fail_later(self, payment: Payment) -> None:
        self.schedule(Ledger.fail(payment), after=0, key="failing")

    @command
    def settle(self, position: int) -> None:
        self.settled[len(self.settled)] = position
        self.timer_traces[position] = _trace_id()

    @query
    def traced(self) -> list[tuple[Receipt, int]]:
        return [(self.receipts[at], id) for at, id in self.timer_traces.items() if id]

    @query
    def receipt(self, position: int) -> Receipt:
        return self.receipts[position]

    @query
    def unsettled(self) -> int:
        return len(self.receipts) - len(self.settled)

    @query
    def contents(self) -> tuple[list[Receipt], list[int]]:
        return [*self.receipts.values()], [*self.settled.values()]

    @query
    def process(self) -> tuple[list[str], dict[str, str]]:
        return describe_process()
