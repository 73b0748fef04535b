"""Releases of a small machine, whose description can be made large."""

from typing import Any

from tests.machines.schema.calls.support import release

SOURCE = """
from typing import Any
from mosaik import Rejected, Retired, StoredAs
Reason = enum.Enum("Reason", "SOLD LOST")
@dataclass
class Receipt:
    reason: Reason
    total: int = 0
    note: str | None = None
class Refused(Rejected):
    receipt: Receipt
class Shop(Machine, name="shop"):
    count: int = 0
"""
BODY = "    count: int = 0\n"


def large_release(kilobytes: int) -> Any:
    """Return a release whose description has about this size."""
    names = " ".join(f"M{at}".ljust(1000, "_") for at in range(kilobytes))
    pay = (BODY, BODY + "    @command\n    def pay(self) -> Receipt | None: ...\n")
    return release(SOURCE, pay, ("LOST", names))
