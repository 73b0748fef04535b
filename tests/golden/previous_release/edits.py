"""Later releases of `shop`. Where one adds state or a task, the command ``use`` needs that."""

import inspect

from tests.golden.previous_release import shop

ORIGINAL = inspect.getsource(shop)


def edited(*edits: tuple[str, str], imports: str = "", source: str = ORIGINAL) -> str:
    for before, after in edits:
        assert source.count(before) == 1, before
        source = source.replace(before, after)
    return f"{imports}\n{source}"


def _declares(text: str) -> tuple[str, str]:
    return "limit: int = 5", f"limit: int = 5\n    {text}"


def _uses(statement: str) -> tuple[str, str]:
    return 'self.place("now")', f'self.place("now")\n        {statement}'


TASK = edited(
    ('name="shop"', 'name="shop", tasks=[mail]'),
    _uses("mail.using(after=3600).enqueue()"),
    imports="from mosaik import TaskRun, task\n@task\nasync def mail(run: TaskRun) -> None: ...",
)
INDEX = edited(
    _declares('by_item: Annotated[Table[tuple[str, int], int], IndexOf("orders", "item")]'),
    _uses("assert len(self.by_item)"),
    imports="from typing import Annotated\nfrom mosaik import IndexOf, Table",
)
#: What somebody might write to get `INDEX` past the previous release.
PLAIN_TABLE = edited(
    _declares("by_item: Table[tuple[str, int], int] = Table()"), imports="from mosaik import Table"
)
FAILURE = edited(_uses("raise LookupError"))
FIELD = edited(
    ("    item: str\n", "    item: str\n    count: int = 1\n"), _uses("self.orders[0].count += 1")
)
COMMAND = edited(_declares("@command\n    def other(self) -> None: ..."))
ARGUMENT = edited(
    ("item: str)", 'item: str, mark: str = "")'), ("Order(item)", "Order(item + mark)")
)
ARGUMENT_DEFAULT = edited(('mark: str = ""', 'mark: str = "!"'), source=ARGUMENT)
TYPE = edited(
    ("limit: int", "limit: int | IPv4Address"),
    _uses("self.limit = IPv4Address(1)"),
    imports="from ipaddress import IPv4Address",
)
KEY_TYPE = edited(
    _declares("prices: Table[Decimal, int] = Table()"),
    _uses("self.prices[Decimal(1)] = 1"),
    imports="from decimal import Decimal\nfrom mosaik import Table",
)
DEFAULT = edited(("limit: int = 5", "limit: int = 6"))
STRUCT = edited(
    ("@dataclass\nclass Order", "class Order(Struct)"), imports="from msgspec import Struct"
)
BACKFILL = edited(
    _declares('@backfill(over="orders")\n    def visit(self, key: int, row: Order) -> None: ...'),
    _uses('self.context.start(Shop.visit(), key="visit")'),
    imports="from mosaik import backfill",
)
RENAMES = edited(
    ("    item: str\n", '    __tag__ = "Order"\n    name: Annotated[str, StoredAs("item")]\n'),
    ("each.item", "each.name"),
    ("dict[int, Sale]", 'Annotated[dict[int, Sale], StoredAs("orders")]'),
    imports="from typing import Annotated\nfrom mosaik import StoredAs",
    source=ORIGINAL.replace("Order", "Sale").replace("orders", "sales"),
)
