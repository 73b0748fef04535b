"""The state machines of the members' two groups."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Annotated, Final, NamedTuple

from mosaik import IndexOf, Machine, Rejected, Table, TaskRun, command, query, task
from mosaik.machines import KeyValue
from mosaik.state_machine.protocol.calls import Command

#: The most shipped parcels that the ledger keeps, so that its state levels off.
KEPT_PARCELS: Final = 50


def store() -> KeyValue:
    """Return a store whose history outlasts a fault, but is full well before the warm-up ends."""
    return KeyValue(history_events=4000)


class Receipt(NamedTuple):
    total: int
    fee: int


class Books(NamedTuple):
    total: int
    fees: int
    armed: int
    fired: int
    fired_early: int
    migrations: int
    ordered: int
    shipped: int
    indexed: int
    misindexed: int


@dataclass
class Parcel:
    label: str
    status: str = "ordered"


@task(attempts=1000, backoff=0.05)
async def ship(run: TaskRun, number: int) -> Command[None]:
    await asyncio.sleep(number % 5 / 10)  # so that faults interrupt some runs
    if number % 7 == 0 and run.attempt == 1:
        raise ConnectionError("failed on purpose")
    return Ledger.confirm(number)


class Ledger(Machine, name="ledger", tasks=[ship]):
    """Counts what must happen exactly once."""

    total: int = 0
    fees: int = 0
    armed: int = 0
    fired: int = 0
    fired_early: int = 0
    migrations: int = 0
    ordered: int = 0
    shipped: int = 0
    parcels: dict[int, Parcel] = {}
    by_status: Annotated[Table[tuple[str, int], int], IndexOf("parcels", "status")]
    by_label: Annotated[Table[str, int], IndexOf("parcels", "label", unique=True)]

    @command
    def add(self) -> Receipt:
        return self._book(fee=1)

    def _book(self, fee: int) -> Receipt:
        self.total += 1
        self.fees += fee
        return Receipt(self.total, fee)

    @command
    def refuse(self) -> None:
        raise Rejected("refused on purpose")

    @command
    def fail(self) -> None:
        self.total += 1_000_000
        self.order(["of a failed command"])
        raise ZeroDivisionError("failed on purpose")

    @command
    def arm(self, seconds: int) -> None:
        self.armed += 1
        due_ms = self.context.time_ms + 1000 * seconds
        self.schedule(Ledger.fire(due_ms), after=seconds, key=str(self.armed))

    @command
    def fire(self, due_ms: int) -> None:
        self.fired += 1
        self.fired_early += self.context.time_ms < due_ms

    @command
    def order(self, labels: list[str]) -> None:
        for label in labels:
            self.ordered += 1
            self.parcels[self.ordered] = Parcel(label)
            ship.enqueue(self.ordered)

    @command
    def confirm(self, number: int) -> None:
        self.shipped += 1
        if number in self.parcels:  # A repeat must be counted, and not undone by a KeyError.
            self.parcels[number].status = "shipped"
        for _, oldest in [*self.by_status.range(prefix=("shipped",))][:-KEPT_PARCELS]:
            del self.parcels[oldest]

    def _misindexed(self) -> int:
        """Count the rows in which the indexes differ from a scan."""
        statuses = {((each.status, at), at) for at, each in self.parcels.items()}
        labels = {(each.label, at) for at, each in self.parcels.items()}
        return len(statuses ^ {*self.by_status.items()}) + len(labels ^ {*self.by_label.items()})

    @query
    def books(self) -> Books:
        timers = self.armed, self.fired, self.fired_early
        parcels = self.ordered, self.shipped, len(self.by_status), self._misindexed()
        return Books(self.total, self.fees, *timers, self.migrations, *parcels)


class LedgerV2(Ledger, version=2):
    @query(since=2)
    def pending(self) -> int:
        return self.armed - self.fired

    def migrate(self, version: int) -> None:
        self.migrations += 1


class CountingLedger(LedgerV2):
    """Adds an attribute and a command, without a version."""

    stock: int = 0

    @command
    def take_stock(self) -> bool:
        self.stock = len(self.parcels)
        return self.stock == len(self.by_label)


class SortingLedger(CountingLedger):
    """Adds an index, which is built from the parcels that exist."""

    by_both: Annotated[Table[tuple[str, str, int], int], IndexOf("parcels", "status", "label")]

    @command
    def check_sorting(self) -> bool:
        scanned = [(each.status, each.label, at) for at, each in self.parcels.items()]
        return [*self.by_both] == sorted(scanned)


class FreeLedger(CountingLedger):
    @command
    def add(self) -> Receipt:
        self.total += 1
        return Receipt(self.total, 0)


class CostlyLedger(SortingLedger):
    """Its additions are rolled back each time, because one member never gets it."""

    @command
    def add(self) -> Receipt:
        return self._book(fee=1000)


#: Other code for the same version, with the fee that it charges. A member that ran an earlier or another
#: member's command with its own code would get a different sum.
BUILDS: Final = ((CostlyLedger, 1000), (FreeLedger, 0))
