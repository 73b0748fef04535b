"""Bugs of an application, which the opening test of the crash-recovery guide must catch.

Each replaces a class of the guide's ``bank.py`` or of ``examples/journal.py`` by its name. The new class is
appended to the file, since the nodes import it.
"""

import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from tests.docs.pages import ROOT

__all__ = ["BUGS"]


class ApplicationBug(NamedTuple):
    """Code for the end of a file, and the patterns that the failed test's report must contain."""

    file: str
    code: str
    clues: Sequence[str]

    def plant(self, directory: Path) -> None:
        shutil.copy(ROOT / "examples" / "journal.py", directory)
        with (directory / self.file).open("a") as file:
            file.write(self.code)


#: Only the leader runs a `Machine`'s commands, so this bug needs a `StateMachine` in its place.
_BANK_WITH_A_CLOCK: Final = """
import time

from mosaik import Digest
from mosaik.machines import StateMachine


class Bank(StateMachine[tuple[str, str, int], str, int]):
    command_type = tuple[str, str, int]
    query_type = str
    result_type = int
    pay = staticmethod(lambda *arguments: arguments)
    balance = staticmethod(str)

    def __init__(self):
        self.reset()

    def signature(self):
        return Digest("bank")

    def reset(self):
        self.accounts = {}
        self.paid_at = None

    def apply(self, command, context):
        payer, payee, amount = command
        self.accounts[payer] = self.query(payer) - amount
        self.accounts[payee] = self.query(payee) + amount
        self.paid_at = time.time()
        return self.accounts[payer]

    def query(self, query):
        return self.accounts.get(query, 0)
"""

_BANK_WITH_A_GLOBAL: Final = """
ACCOUNTS = {}


class Bank(Machine, name="bank"):
    accounts: dict[str, int] = {}

    @command
    def pay(self, payer: str, payee: str, amount: int) -> int:
        ACCOUNTS[payer] = self.balance(payer) - amount
        ACCOUNTS[payee] = self.balance(payee) + amount
        return ACCOUNTS[payer]

    @query
    def balance(self, account: str) -> int:
        return ACCOUNTS.get(account, 0)
"""

_BUFFERING_JOURNAL: Final = """
class Journal(Journal):
    def write(self, batch):
        self.db.executemany("DELETE FROM entries WHERE id BETWEEN ? AND ?", batch.delete)
        self.db.executemany("REPLACE INTO entries VALUES (?, ?)", batch.entries)
        self.db.execute("REPLACE INTO state VALUES (0, ?)", (batch.state,))

    def close(self):
        self.db.commit()
        super().close()
"""

_RAISING_JOURNAL: Final = """
class Journal(Journal):
    def write(self, batch):
        if any(index == 20 for index, _ in batch.entries):
            self.db.checkpoint()
        super().write(batch)
"""

_JOURNAL_WITHOUT_DELETIONS: Final = """
from types import SimpleNamespace


class Journal(Journal):
    def write(self, batch):
        super().write(SimpleNamespace(delete=[], entries=batch.entries, state=batch.state))
"""

BUGS: Final = {
    "store-buffers": ApplicationBug(
        "journal.py", _BUFFERING_JOURNAL, ["the store is empty, but", "mosaik storage check"]
    ),
    "store-raises": ApplicationBug(
        "journal.py",
        _RAISING_JOURNAL,
        [r"write\(\) raised AttributeError", r"journal.py:\d+: self.db.checkpoint"],
    ),
    "store-ignores-deletions": ApplicationBug(
        "journal.py", _JOURNAL_WITHOUT_DELETIONS, ["must first delete each range"]
    ),
    "state-in-a-global": ApplicationBug(
        "bank.py", _BANK_WITH_A_GLOBAL, [r"assert 0 == \d+", "state outside the machine"]
    ),
    "nondeterministic-apply": ApplicationBug(
        "bank.py", _BANK_WITH_A_CLOCK, ["the replicas differ in paid_at"]
    ),
}
