"""Bugs of an application, which the opening test of the crash-recovery guide must catch.

Each is an edit of the guide's ``bank.py`` or of ``examples/journal.py``, since the nodes import those files.
"""

from __future__ import annotations

import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from tests.docs.pages import ROOT

__all__ = ["BUGS"]


class ApplicationBug(NamedTuple):
    """Replacements in a file, and the patterns that the failed test's report must contain."""

    file: str
    edits: Mapping[str, str]
    clues: Sequence[str]

    def plant(self, directory: Path) -> None:
        shutil.copy(ROOT / "examples" / "journal.py", directory)
        text = (directory / self.file).read_text()
        for right, wrong in self.edits.items():
            if right not in text:
                raise LookupError(f"{self.file} no longer contains {right!r}")
            text = text.replace(right, wrong)
        (directory / self.file).write_text(text)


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


class Unused("""

_TRANSACTION: Final = "with self.db:  # one transaction"

BUGS: Final = {
    "store-buffers": ApplicationBug(
        "journal.py",
        {_TRANSACTION: "if True:", "self.db.close()": "self.db.commit()\n        self.db.close()"},
        ["the store is empty, but", "mosaik storage check"],
    ),
    "store-raises": ApplicationBug(
        "journal.py",
        {
            _TRANSACTION: "if any(index == 20 for index, _ in batch.entries):\n"
            f"            self.db.checkpoint()\n        {_TRANSACTION}"
        },
        [r"write\(\) raised AttributeError", r"journal.py:\d+: self.db.checkpoint"],
    ),
    "store-ignores-deletions": ApplicationBug(
        "journal.py", {"batch.delete": "[]"}, ["must first delete each range"]
    ),
    "state-in-a-global": ApplicationBug(
        "bank.py",
        {"self.accounts": "ACCOUNTS", "class Bank(": "ACCOUNTS = {}\n\n\nclass Bank("},
        [r"assert 0 == \d+", "state outside the machine"],
    ),
    "nondeterministic-apply": ApplicationBug(
        "bank.py", {"class Bank(": _BANK_WITH_A_CLOCK}, ["the replicas differ in paid_at"]
    ),
}
