"""The state machines of the members' two groups."""

from __future__ import annotations

from typing import Final, NamedTuple

from mosaik import Machine, Rejected, command, query
from mosaik.machines import KeyValue

__all__ = ["BUILDS", "Books", "Ledger", "LedgerV2", "Receipt", "store"]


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


class Ledger(Machine, name="ledger"):
    """Counts what must happen exactly once."""

    total: int = 0
    fees: int = 0
    armed: int = 0
    fired: int = 0
    fired_early: int = 0
    migrations: int = 0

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

    @query
    def books(self) -> Books:
        return Books(
            self.total, self.fees, self.armed, self.fired, self.fired_early, self.migrations
        )


class LedgerV2(Ledger, version=2):
    @query(since=2)
    def pending(self) -> int:
        return self.armed - self.fired

    def migrate(self, version: int) -> None:
        self.migrations += 1


class FreeLedger(LedgerV2):
    @command
    def add(self) -> Receipt:
        self.total += 1
        return Receipt(self.total, 0)


class CostlyLedger(LedgerV2):
    @command
    def add(self) -> Receipt:
        return self._book(fee=1000)


#: Other code for the same version, with the fee that it charges. A member that ran an earlier or another
#: member's command with its own code would get a different sum.
BUILDS: Final = ((CostlyLedger, 1000), (FreeLedger, 0))
