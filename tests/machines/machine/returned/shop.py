"""A machine that returns, emits and raises what it does not store, and a member that is deployed again."""

import sys
from typing import Any, Final

from mosaik import ConsensusConfig
from tests.groups.upgrades.releases import Edit, release
from tests.support.members import Member, Settings

SOURCE = """
from dataclasses import dataclass, field
from enum import Enum
from typing import Annotated, Any
from mosaik import Machine, Rejected, Retired, StoredAs, command, query

@dataclass(kw_only=True)
class Receipt:
    number: int
    total: int = 0

class Declined(Rejected):
    limit: int = 0

def receipt(cents):
    return Receipt(number=1, total=cents)

def declined(cents):
    error = Declined("too much")
    error.limit = cents
    return error

class Shop(Machine, name="shop", events=[Receipt], rejections=[Declined]):
    paid: int = 0

    @command
    def pay(self, cents: int) -> Receipt:
        if cents > 1000:
            raise declined(cents)
        self.paid += cents
        self.emit("paid", receipt(cents))
        return receipt(cents)

    @command
    def run(self, statement: str) -> Any:
        exec(statement)

    @query
    def quote(self, cents: int) -> Receipt:
        return receipt(cents)

    @query
    def total(self) -> int:
        return self.paid

    @query
    def read(self, statement: str) -> Any:
        exec(statement, globals(), found := {})
        return found.get("result")
"""
_TOTAL = "    total: int = 0\n"
_LIMIT = "    limit: int = 0\n"
_UNSET = [(", total=cents", ""), ("    error.limit = cents\n", "")]

RENAMED = [
    (_TOTAL, "    amount: Annotated[int, StoredAs('total')] = 0\n"),
    ("total=cents", "amount=cents"),
    (_LIMIT, "    most: Annotated[int, StoredAs('limit')] = 0\n"),
    ("error.limit", "error.most"),
]
UNMARKED = [
    (_TOTAL, "    amount: int = 0\n"),
    ("total=cents", "amount=cents"),
    (_LIMIT, "    most: int = 0\n"),
    ("error.limit", "error.most"),
]
RETIRED = [
    (_TOTAL, "    total: Annotated[int, Retired()] = 0\n"),
    (_LIMIT, "    limit: Annotated[int, Retired()] = 0\n"),
    *_UNSET,
]
DELETED = [(_TOTAL, ""), (_LIMIT, "    pass\n"), *_UNSET]


def fee(default: object) -> list[Edit]:
    """Add a field to the result and the event, and an attribute to the rejection."""
    line = f"    fee: int = {default}\n"
    return [
        ("    number: int\n", f"    number: int\n{line}"),
        ("(Rejected):\n", f"(Rejected):\n{line}"),
    ]


def shop(*edits: Edit) -> Any:
    return release(*edits, source=SOURCE)


DURABLE: Final = Settings(network={"name": "app"}, memory_links=True)


async def deploy(member: Member, machine: Any, *, auto_upgrade: bool = True) -> None:
    """Start the only member of a group on its data, with this code."""
    config = ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0, auto_upgrade=auto_upgrade)
    await member.restart(machine=machine, consensus=config)
    if auto_upgrade:
        await member.group.upgrade()


def names_of(machine: Any) -> dict[str, Any]:
    """Return the globals of a release's module."""
    return vars(sys.modules[machine.__module__])
