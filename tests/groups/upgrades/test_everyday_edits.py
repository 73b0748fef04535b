"""Twenty everyday edits, each checked by ``mosaik schema check`` and rolled through a group with data.

No release has a version. Where values must be converted, an ordinary command does it.
"""

import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import pytest

from mosaik import cli
from mosaik.errors import GroupMismatch, VersionNotInForce
from tests.groups.upgrades.releases import Edit, release
from tests.groups.upgrades.support import start_error
from tests.support.members import Member, Members

SOURCE: Final = """
from collections import deque
from dataclasses import dataclass, field
from datetime import datetime
from enum import Enum, StrEnum
from typing import Annotated
from mosaik import IndexOf, Machine, Retired, StoredAs, Table, command, query

class Region(StrEnum):
    EU = "eu"

class Status(Enum):
    OPEN = "open"
    PAID = "paid"
    LOST = "lost"

@dataclass
class Card:
    cents: int

@dataclass
class Cash:
    cents: int

@dataclass
class Item:
    sku: str
    wrap: str = ""

@dataclass(kw_only=True)
class Order:
    invoice: str
    status: Status
    item: Item
    payment: Card | Cash
    fax: str = ""
    email: str | None
    weight: int
    region: str

class Shop(Machine, name="shop"):
    orders: dict[int, Order] = {}
    by_invoice: Annotated[Table[tuple[str, int], int], IndexOf("orders", "invoice")]
    stock: dict[str, int] = {}
    drafts: dict[str, int] = {}
    visits: list[str] = []
    sales: int = 0

    @command
    def sell(self, item: Item, count: int, coupon: str = "") -> int:
        self.sales += count
        return self.sales

    @command
    def run(self, statement: str) -> None:
        exec(statement)

    @query
    def read(self, expression: str) -> str:
        return repr(eval(expression))
"""
DATA: Final = """
for key in 1, 2:
    self.orders[key] = Order(
        invoice=f"R-{key}", status=Status.PAID, item=Item("bolt", "red"), payment=Cash(5),
        fax="555", email="ann@example.com", weight=2, region="eu",
    )
self.stock.update(nut=1, bolt=2)
self.visits += ["ann", "bob"]
"""
#: In the order of their severity.
VERDICTS: Final = ("free", "addition", "if data fits", "needs mark")
FREE, ADDITION, IF_DATA_FITS, NEEDS_MARK = VERDICTS


@dataclass
class Step:
    """A release.

    Attributes:
        verdict: The most severe one that `check` gives.
        edits: What it replaces in the last accepted release.
        misfit: A statement that keeps it from coming into force. It changes order 2.
        repair: The statement that undoes that.
        then: A statement to run once it is in force.
    """

    verdict: str
    edits: list[Edit]
    misfit: str = ""
    repair: str = ""
    then: str = ""


@dataclass
class Case:
    """The releases of an edit, and the value of an expression afterwards."""

    steps: list[Step]
    expression: str
    value: object
    can_roll_back: bool = False


def added(line: str) -> Edit:
    return "    region: str\n", f"    region: str\n    {line}\n"


def retired(name: str, verdict: str) -> list[Step]:
    """Try to remove a text without its mark, mark it, and remove it."""
    plain, marked = f'{name}: str = ""', f'{name}: Annotated[str, Retired()] = ""'
    return [
        Step(NEEDS_MARK, [(plain, "")]),
        Step(verdict, [(plain, marked)]),
        Step(FREE, [(marked, "")]),
    ]


def renamed(old: str, new: str, of: str) -> list[Step]:
    mark = f"{new}: {of}", f"{new}: Annotated[{of}, StoredAs({old!r})]"
    return [Step(NEEDS_MARK, [(old, new)]), Step(FREE, [(old, new), mark])]


def retyped(before: str, union: str, after: str, conversion: str) -> list[Step]:
    return [
        Step(NEEDS_MARK, [(before, after)]),
        Step(ADDITION, [(before, union)], then=conversion),
        Step(IF_DATA_FITS, [(union, after)]),
    ]


def narrowed(edits: list[Edit], name: str, misfit: str, fit: str) -> list[Step]:
    target = f"self.orders[2].{name}"
    return [Step(IF_DATA_FITS, edits, f"{target} = {misfit}", f"{target} = {fit}")]


def swapped(first: str, second: str) -> Edit:
    return f"{first}\n    {second}", f"{second}\n    {first}"


MOVED: Final = [
    (
        "@dataclass\nclass Cash:\n    cents: int",
        "class Payments:\n    @dataclass\n    class Cash:\n        cents: int",
    ),
    ("| Cash", "| Payments.Cash"),
]
EDITS: Final = {
    "rename a field": Case(
        renamed("fax", "phone", "str"), "self.orders[1].phone", "555", can_roll_back=True
    ),
    "rename an attribute": Case(
        renamed("stock", "shelf", "dict[str, int]"),
        "dict(self.shelf)",
        {"nut": 1, "bolt": 2},
        can_roll_back=True,
    ),
    "rename an argument": Case(
        renamed("count", "amount", "int"),
        "(sell := Shop.sell)(Item(''), amount=2) == sell(Item(''), 2)",
        True,
        can_roll_back=True,
    ),
    "rename a class": Case(
        [
            Step(FREE, [("Order", "Purchase")]),
            Step(NEEDS_MARK, [("Cash", "Coins")]),
            Step(FREE, [("Cash", "Coins"), ("class Coins:", "class Coins:\n    __tag__ = 'Cash'")]),
        ],
        "type(self.orders[1]).__name__, repr(self.orders[1].payment)",
        ("Purchase", "Coins(cents=5)"),
        can_roll_back=True,
    ),
    "move a class": Case(
        [Step(FREE, MOVED)], "self.orders[1].payment == Payments.Cash(5)", True, can_roll_back=True
    ),
    "reorder fields and the members of a text enum": Case(
        [
            Step(
                FREE,
                [swapped("weight: int", "region: str"), swapped('OPEN = "open"', 'PAID = "paid"')],
            )
        ],
        "self.orders[1].weight, self.orders[1].status.name",
        (2, "PAID"),
        can_roll_back=True,
    ),
    "add an optional field": Case(
        [Step(ADDITION, [added("note: str = '-'")], then="self.orders[2].note = 'late'")],
        "[it.note for it in self.orders.values()]",
        ["-", "late"],
    ),
    "add a field whose factory is now": Case(
        [
            Step(NEEDS_MARK, [added("at: datetime = field(default_factory=datetime.now)")]),
            Step(ADDITION, [added("at: datetime = datetime(2000, 1, 1)")]),
            Step(FREE, [("datetime(2000, 1, 1)", "field(default_factory=datetime.now)")]),
        ],
        "self.orders[1].at.year",
        2000,
    ),
    "remove a field": Case(retired("fax", FREE), "hasattr(self.orders[1], 'fax')", False),
    "remove a field that a command also takes": Case(
        retired("wrap", IF_DATA_FITS), "vars(self.orders[1].item)", {"sku": "bolt"}
    ),
    "remove an unused optional argument": Case(
        retired("coupon", IF_DATA_FITS), "'coupon' in repr((sell := Shop.sell)(Item(''), 1))", False
    ),
    "remove an index": Case(
        [Step(FREE, [("by_invoice:", "# by_invoice:")], then="del self.orders[2]")],
        "[*self.orders]",
        [1],
    ),
    "remove an attribute that holds nothing": Case(
        [Step(IF_DATA_FITS, [("drafts:", "# drafts:")])], "len(self.stock)", 2
    ),
    "remove an enum member that no row holds": Case(
        narrowed([('LOST = "lost"', "")], "status", "Status.LOST", "Status.OPEN"),
        "[it.status.name for it in self.orders.values()]",
        ["PAID", "OPEN"],
    ),
    "remove None from a type": Case(
        narrowed([("str | None", "str")], "email", "None", "''"),
        "[it.email for it in self.orders.values()]",
        ["ann@example.com", ""],
    ),
    "make an index unique": Case(
        narrowed(
            [("tuple[str, int]", "str"), ('"invoice")', '"invoice", unique=True)')],
            "invoice",
            "'R-1'",
            "'R-3'",
        ),
        "dict(self.by_invoice)",
        {"R-1": 1, "R-3": 2},
    ),
    "int to float": Case(
        retyped(
            "weight: int",
            "weight: int | float",
            "weight: float",
            "for it in self.orders.values(): it.weight = float(it.weight)",
        ),
        "self.orders[1].weight",
        2.0,
    ),
    "str to a StrEnum": Case(
        [Step(IF_DATA_FITS, [("region: str", "region: Region")])],
        "self.orders[1].region.name",
        "EU",
    ),
    "dict to Table": Case(
        [Step(IF_DATA_FITS, [("stock: dict[str, int]", "stock: Table[str, int]")])],
        "[*self.stock.range()]",
        [("bolt", 2), ("nut", 1)],
    ),
    "list to deque": Case(
        retyped(
            "list[str] = []",
            "list[str] | deque[str] = []",
            "deque[str] = deque()",
            "self.visits = deque(self.visits)",
        ),
        "isinstance(self.visits, deque), [*self.visits]",
        (True, ["ann", "bob"]),
    ),
}


def releases_of(case: Case) -> list[Any]:
    """Return the first release, and that of each step."""
    accepted: list[Edit] = []
    shops = [release(source=SOURCE)]
    for step in case.steps:
        shops.append(release(*accepted, *step.edits, source=SOURCE))
        if step.verdict != NEEDS_MARK:
            accepted += step.edits
    return shops


@pytest.mark.slow_variants
@pytest.mark.parametrize("name", EDITS)
def test_check_gives_everyday_edit_its_verdict(
    name: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "schema.json"
    old, *shops = (f"{each.__module__}:Shop" for each in releases_of(EDITS[name]))
    for step, new in zip(EDITS[name].steps, shops, strict=True):
        assert cli.main(["schema", "dump", old]) == 0
        file.write_text(capsys.readouterr().out)
        status = cli.main(["schema", "check", new, "--against", str(file)])
        lines = capsys.readouterr().out.splitlines()
        given = [each for each in VERDICTS if any(line.startswith(each) for line in lines)]
        assert [FREE, *given][-1] == step.verdict, lines
        assert status == (step.verdict == NEEDS_MARK)
        old = old if status else new


class Deployment:
    """A group of shops, which sells one item after each restart."""

    def __init__(self, members: Members) -> None:
        self._members = members
        self._sales = 0

    async def run(self, statement: str) -> None:
        member = self._members[0]
        await member.group.execute(member.machine.__class__.run(statement))

    async def read(self, expression: str) -> set[str]:
        return {await it.group.query(it.machine.__class__.read(expression)) for it in self._members}

    async def roll_out(self, shop: Any) -> None:
        for member in self._members:
            await member.restart(machine=shop)
            self._sales += 1
            # All but the first are retries, some of them with other code.
            assert {await self._sell(each) for each in self._members} == {self._sales}

    async def _sell(self, member: Member) -> object:
        module = sys.modules[type(member.machine).__module__]
        command = module.Shop.sell(module.Item("nut"), 1)
        return (await member.group.execute(command, idempotency_key=f"sale {self._sales}")).result

    async def take(self, step: Step, shop: Any) -> None:
        member = self._members[0]
        deployed: Any = member.machine.__class__
        if step.verdict == NEEDS_MARK:
            await member.stop()
            assert isinstance(await start_error(member, machine=shop), GroupMismatch)
            await member.restart(machine=deployed)
            return
        if step.misfit:
            await self.run(step.misfit)
            before = await self.read("self.orders[2]")
            await self.roll_out(shop)
            with pytest.raises(VersionNotInForce, match=r"orders\[2\]"):
                await member.group.upgrade()
            await self.roll_out(deployed)
            assert await self.read("self.orders[2]") == before
            await self.run(step.repair)
        await self.roll_out(shop)
        assert await member.group.upgrade() == 1
        await self.run(step.then)


@pytest.mark.slow
@pytest.mark.parametrize("name", EDITS)
async def test_group_keeps_its_data_through_everyday_edit(name: str, members: Members) -> None:
    case, deployment = EDITS[name], Deployment(members)
    first, *shops = releases_of(case)
    await members.form(3, machine=first)
    await deployment.run(DATA)
    everything = "dict(self.orders), dict(self.stock)"
    before = await deployment.read(everything)
    for step, shop in zip(case.steps, shops, strict=True):
        await deployment.take(step, shop)
    assert await deployment.read(case.expression) == {repr(case.value)}
    if case.can_roll_back:
        await deployment.run("self.orders[2] = self.orders.pop(2)")
        await deployment.roll_out(first)
        assert await deployment.read(everything) == before
