"""The baseline of tables and indexes: SQLite in memory."""

import sqlite3
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from bench.features.row import Row, same
from bench.features.twins import Twin
from mosaik import Group

AGAINST: Final = "sqlite3 in memory"


def database(schema: str) -> sqlite3.Connection:
    connection = sqlite3.connect(":memory:")
    connection.executescript(schema)
    return connection


class BesideSql(NamedTuple):
    """Makes rows of calls to a `Twin`, whose baselines also pay for an empty call of its group."""

    machine: type[Twin]
    group: Group[Any, Any, Any]

    def query(self, name: str, call: Callable[[], Any], sql: Callable[[], object]) -> Row:
        """Return the row of a query."""

        async def baseline() -> object:
            await self.group.query(self.machine.nothing())
            return sql()

        return Row(name, lambda: self.group.query(call()), baseline, AGAINST)

    def command(self, name: str, call: Callable[[], Any], sql: Callable[[], object]) -> Row:
        """Return the row of a command. Its result must show its effect."""

        async def baseline() -> object:
            await self.group.execute(self.machine.touch())
            return sql()

        def check(outcome: Any, result: object) -> bool:
            return same(outcome.result, result)

        return Row(name, lambda: self.group.execute(call()), baseline, AGAINST, check)
