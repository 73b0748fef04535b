"""Releases of one application, each made by editing the text of its module."""

import sys
import types
from itertools import count
from typing import Any

SOURCE = """
from collections import deque
from dataclasses import dataclass, field
from datetime import datetime
from enum import Enum
from typing import Annotated
from uuid import UUID, uuid4
from mosaik import IndexOf, Machine, Retired, Since, StoredAs, Table, backfill, command, query

class Plan(Enum):
    FREE = (0, 1)
    PRO = (20, 10)

@dataclass
class Order:
    cents: int

class Shop(Machine, name="shop"):
    limit: int = 10
    orders: dict[str, Order] = {}

    @command
    def run(self, statement: str) -> None:
        exec(statement)

    @query
    def read(self, expression: str) -> str:
        return repr(eval(expression))
"""

Edit = tuple[str, str]
_numbers = count()


def field(line: str) -> Edit:
    return "    cents: int\n", f"    cents: int\n    {line}\n"


def attribute(line: str) -> Edit:
    return "    orders: dict", f"    {line}\n    orders: dict"


def method(name: str) -> Edit:
    return "    @query\n", f"    @command\n    def {name}(self) -> None: ...\n\n    @query\n"


def migration(statement: str) -> Edit:
    return "    @query\n", f"    def migrate(self, version): {statement}\n\n    @query\n"


def backfill(body: str) -> Edit:
    head = "@backfill(over='orders')\n    def each(self, key: str, row: Order) -> None:"
    return "    @query\n", f"    {head}\n        {body}\n\n    @query\n"


def version(number: int) -> Edit:
    return 'name="shop"', f'name="shop", version={number}'


def release(*edits: Edit, source: str = SOURCE) -> Any:
    """Return the machine's class after some replacements."""
    for old, new in edits:
        assert old in source
        source = source.replace(old, new)
    module = types.ModuleType(f"shop{next(_numbers)}")
    sys.modules[module.__name__] = module  # Annotations are resolved there.
    exec(source, vars(module))
    return module.Shop
