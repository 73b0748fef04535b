"""The bank that every system implements, its workloads, and its audit."""

from collections.abc import Sequence
from typing import Final, Protocol

import msgspec

PROCESSES: Final = 3
MOST_CALLERS: Final = 16
ACCOUNTS: Final = 10_000
OPENING_BALANCE: Final = 1000


class Workload(msgspec.Struct, frozen=True):
    """What each application process does.

    Attributes:
        accounts: The number of accounts in use. With few, transfers conflict.
        reads: The share of calls that read a balance. The others are transfers.
        callers: The number of calls in flight.
        busy: The share of the event loop's time that the application's other work takes.
        is_synchronous: Each caller is a thread that blocks, as in Django and Flask.
    """

    accounts: int
    reads: float
    callers: int
    busy: float
    is_synchronous: bool = False

    @property
    def title(self) -> str:
        """A description of the calls."""
        if self.reads:
            return f"{self.reads:.0%} reads, {1 - self.reads:.0%} transfers"
        return f"Transfers, {self.accounts:,} accounts"

    @property
    def conditions(self) -> str:
        """A description of the callers and their event loop."""
        if self.is_synchronous:
            return f"{PROCESSES} x {self.callers} threads, synchronous"
        loop = f"loop {self.busy:.0%} busy" if self.busy else "idle loop"
        return f"{PROCESSES} x {self.callers} callers, {loop}"


WORKLOADS: Final = tuple(
    Workload(accounts, reads, callers, busy, is_synchronous)
    for busy, is_synchronous in ((0.0, False), (0.8, False), (0.0, True))
    for callers in (1, MOST_CALLERS)
    for accounts, reads in ((10, 0.0), (ACCOUNTS, 0.0), (ACCOUNTS, 0.95))
)


class Bank(Protocol):
    """One process's access to the bank. Every operation is linearizable."""

    def tune(self, workload: Workload) -> None:
        """Choose the best settings for a workload, if they depend on it."""
        return

    async def open_accounts(self) -> None:
        """Create all accounts. One process calls this, once."""
        ...

    async def transfer(self, source: int, target: int) -> bool:
        """Move one unit atomically. Return False and change nothing if the source is empty."""
        ...

    async def balance(self, account: int) -> int:
        """Return one balance."""
        ...

    async def balances(self) -> list[int]:
        """Return all balances, by account."""
        ...


class SynchronousBank(Protocol):
    """The calls of a `Bank` for threads that block. Up to `MOST_CALLERS` use it at once."""

    def transfer(self, source: int, target: int) -> bool:
        """See `Bank.transfer`."""
        ...

    def balance(self, account: int) -> int:
        """See `Bank.balance`."""
        ...


class Books(msgspec.Struct, frozen=True):
    """By account, the balance that a process reads, and the sum of its own acknowledged transfers."""

    balances: list[int]
    transferred: list[int]


class AuditFailed(Exception):
    """A balance is not what the acknowledged transfers imply."""


def audit(books: Sequence[Books]) -> None:
    """Check each balance in each process. The total alone would miss a lost or repeated transfer."""
    for account in range(ACCOUNTS):
        expected = OPENING_BALANCE + sum(each.transferred[account] for each in books)
        found = [each.balances[account] for each in books]
        if set(found) != {expected}:
            raise AuditFailed(f"account {account} should hold {expected}, but reads as {found}")
