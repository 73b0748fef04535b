"""The state machines of the members' two groups."""

import asyncio
import os
import time
from dataclasses import astuple, dataclass
from multiprocessing import current_process
from typing import Annotated, Any, Final, NamedTuple

from mosaik import (
    IndexOf,
    Machine,
    Rejected,
    StoredAs,
    Table,
    TaskRun,
    backfill,
    command,
    query,
    task,
)
from mosaik.machines import KeyValue
from mosaik.state_machine.protocol.calls import Command
from tests.campaigns.workloads.endurance.turnover import Entry

#: The most shipped parcels that the ledger keeps, so that its state levels off.
KEPT_PARCELS: Final = 50
#: Three quarters of them exist at a time, which is more than a member keeps in memory.
ACCOUNT_KEYS: Final = range(1200)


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
    weighed: int
    weight: int
    backfills: int


class Journal(NamedTuple):
    """How many entries were ever added and deleted, and those that the table and its index have."""

    recorded: int
    expired: int
    numbers: list[int]
    indexed: list[int]


@dataclass
class Parcel:
    label: str
    status: str = "ordered"


@dataclass
class Account:
    note: str
    visits: int = 0


@dataclass
class Customer:
    """An `Account` after the renaming of the class and of a field."""

    __tag__ = "Account"
    note: str
    reviews: Annotated[int, StoredAs("visits")] = 0


@task(process=True, concurrency=1, attempts=1000, backoff=0.05)
def weigh(run: TaskRun, number: int) -> Command[None]:
    assert current_process().name == "mosaik-task"
    time.sleep(number % 5 / 10)  # so that faults interrupt some runs
    if number % 40 == 0 and run.attempt == 1:
        os._exit(1)
    return Ledger.add_weight(number)


@task(attempts=1000, backoff=0.05)
async def ship(run: TaskRun, number: int) -> Command[None]:
    await asyncio.sleep(number % 5 / 10)  # so that faults interrupt some runs
    if number % 7 == 0 and run.attempt == 1:
        raise ConnectionError("failed on purpose")
    return Ledger.confirm(number)


class Ledger(Machine, name="ledger", tasks=[ship, weigh]):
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
    weighings: int = 0
    weighed: int = 0
    weight: int = 0
    accounts: Table[int, Account]
    backfills: int = 0
    entries: Table[int, Entry]
    by_id: Annotated[Table[str, int], IndexOf("entries", "id", unique=True)]
    recorded: int = 0
    expired: int = 0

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

    @command
    def order_weighing(self) -> None:
        self.weighings += 1
        weigh.enqueue(self.weighings)

    @command
    def add_weight(self, number: int) -> None:
        self.weighed += 1
        self.weight += number  # In the count alone, a repeat could make up for a loss.

    @command
    def annotate(self, notes: dict[int, str | None]) -> None:
        for key, note in notes.items():
            if note is None:
                self.accounts.pop(key, None)
            elif key in self.accounts:
                self.accounts[key].note = note
            else:
                self.accounts[key] = self._new_account(note)

    def _new_account(self, note: str) -> Any:
        return Account(note)

    @command
    def visit_all(self) -> None:
        self.context.start(Ledger.visit(), key="visit", then=Ledger.count_backfill())

    @backfill(over="accounts")
    def visit(self, key: int, row: Any) -> None:
        time.sleep(0.001)  # so that a fault comes before the last row, also on a fast machine
        self._count_visit(row)

    def _count_visit(self, row: Any) -> None:
        row.visits += 1

    @command
    def count_backfill(self) -> None:
        self.backfills += 1

    @command
    def record(self, number: int) -> int:
        self.entries[number] = Entry(f"entry-{number}", "customer", 1)
        self.recorded += 1
        return self.recorded

    @command
    def expire(self, stop: int) -> None:
        self.expired += self.entries.delete_range(stop=stop)

    @query
    def read_journal(self) -> Journal:
        return Journal(self.recorded, self.expired, [*self.entries], sorted(self.by_id.values()))

    @query
    def read_accounts(self, start: int) -> list[tuple[int, str, int]]:
        """Return the next few accounts, and check them against their index."""
        rows = [(key, *astuple(row)) for key, row in self.accounts.range(start=start, limit=20)]
        assert all(self._is_indexed(key, note) for key, note, _ in rows), "an index is wrong"
        return rows

    def _is_indexed(self, key: int, note: str) -> bool:
        return True

    def _misindexed(self) -> int:
        """Count the rows in which the indexes differ from a scan."""
        statuses = {((each.status, at), at) for at, each in self.parcels.items()}
        labels = {(each.label, at) for at, each in self.parcels.items()}
        return len(statuses ^ {*self.by_status.items()}) + len(labels ^ {*self.by_label.items()})

    @query
    def books(self) -> Books:
        timers = self.armed, self.fired, self.fired_early
        parcels = self.ordered, self.shipped, len(self.by_status), self._misindexed()
        work = self.weighed, self.weight, self.backfills
        return Books(self.total, self.fees, *timers, self.migrations, *parcels, *work)


class LedgerV2(Ledger, version=2):
    @query(since=2)
    def pending(self) -> int:
        return self.armed - self.fired

    def migrate(self, version: int) -> None:
        self.migrations += 1


class CountingLedger(LedgerV2):
    """Adds an attribute, a command and an index that is built in slices, without a version."""

    stock: int = 0
    by_note: Annotated[Table[tuple[str, int], int], IndexOf("accounts", "note")]

    @command
    def take_stock(self) -> bool:
        self.stock = len(self.parcels)
        return self.stock == len(self.by_label) and len(self.by_note) == len(self.accounts)

    def _is_indexed(self, key: int, note: str) -> bool:
        return (note, key) in self.by_note and len(self.by_note) == len(self.accounts)


class SortingLedger(CountingLedger):
    """Adds an index of the parcels that exist, and renames the accounts' class and field."""

    accounts: Table[int, Customer]  # type: ignore[assignment]
    by_both: Annotated[Table[tuple[str, str, int], int], IndexOf("parcels", "status", "label")]

    @command
    def check_sorting(self) -> bool:
        scanned = [(each.status, each.label, at) for at, each in self.parcels.items()]
        return [*self.by_both] == sorted(scanned)

    def _new_account(self, note: str) -> Any:
        return Customer(note)

    def _count_visit(self, row: Any) -> None:
        row.reviews += 1


class FreeLedger(CountingLedger):
    @command
    def add(self) -> Receipt:
        self.total += 1
        return Receipt(self.total, 0)


class CostlyLedger(SortingLedger):
    """Its additions and renames are rolled back each time, because one member never gets it."""

    @command
    def add(self) -> Receipt:
        return self._book(fee=1000)


#: Other code for the same version, with the fee that it charges. A member that ran an earlier or another
#: member's command with its own code would get a different sum.
BUILDS: Final = ((CostlyLedger, 1000), (FreeLedger, 0))
FEES: Final = (1, *(fee for _, fee in BUILDS))
