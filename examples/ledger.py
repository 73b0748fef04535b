"""A ledger whose size and whose time per call stay constant, however long the service runs.

`Meter` uses two techniques. It expires old rows in small steps, and it updates a monthly sum
whenever it writes a row. `WithRefunds` changes the rows of one period with a backfill.
"Tables that keep growing" in docs/reference/machines.md explains the techniques, and
tests/docs/test_recipes.py runs both machines.
"""

from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta

from mosaik import Machine, Table, TaskRun, backfill, command, query, task
from mosaik.machines import Command

RETENTION = timedelta(days=30)
#: One command deletes at most this many rows, so that it stays within its time limit.
STEP = 1000


@dataclass(frozen=True)
class Usage:
    """One row of the ledger."""

    customer: str
    units: int


@task(cron="0 * * * *", timezone="UTC")
def expire_hourly(run: TaskRun) -> Command[None]:
    """Start the expiry of old rows."""
    return Meter.expire()


class Meter(Machine, name="meter", tasks=[expire_hourly]):
    """Keeps each use of a service for 30 days, and the monthly sums permanently."""

    #: The key is the time and a serial number, so the expired rows form one range.
    ledger: Table[tuple[datetime, int], Usage]
    #: The key is the first day of the month and the customer.
    monthly: Table[tuple[date, str], int]
    count: int = 0

    def now(self) -> datetime:
        """Return the group's time, which never goes back when the leader changes."""
        return datetime.fromtimestamp(self.context.time_ms / 1000, UTC)

    def add_to_sum(self, at: datetime, customer: str, units: int) -> None:
        """Add units to the customer's sum for the month that contains ``at``."""
        key = at.date().replace(day=1), customer
        self.monthly[key] = self.monthly.get(key, 0) + units

    @command
    def record(self, usage: Usage) -> None:
        """Add a row and update its sum. One command does both, so the two always agree."""
        self.count += 1
        self.ledger[self.now(), self.count] = usage
        self.add_to_sum(self.now(), usage.customer, usage.units)

    @query
    def used(self, month: date, customer: str) -> int:
        """Return the customer's units in the month that begins on the given day."""
        return self.monthly.get((month, customer), 0)

    @command
    def expire(self) -> None:
        """Delete up to `STEP` expired rows, and run again soon if there may be more."""
        if self.ledger.delete_range(stop=(self.now() - RETENTION,), limit=STEP) == STEP:
            self.schedule(Meter.expire(), after=0.1, key="expire")


class WithRefunds(Meter):
    """A later release, which can waive all usage of a period."""

    @command
    def refund(self, since: datetime, until: datetime) -> None:
        """Start a backfill that reads only the rows of the period."""
        self.context.start(WithRefunds.waive(), key="refund", start=(since,), stop=(until,))

    @backfill(over="ledger")
    def waive(self, key: tuple[datetime, int], row: Usage) -> None:
        """Set the units of one row to zero, and correct the monthly sum."""
        self.add_to_sum(key[0], row.customer, -row.units)
        self.ledger[key] = Usage(row.customer, 0)
