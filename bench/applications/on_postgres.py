"""The bank as a table in PostgreSQL. Each operation is one prepared statement, through asyncpg or psycopg."""

from contextlib import AsyncExitStack
from importlib import import_module
from typing import Any, Final

from bench.applications.bank import ACCOUNTS, MOST_CALLERS, OPENING_BALANCE, Bank, SynchronousBank

_SETUP: Final = f"""
-- With free space in its page, an update of a row leaves the index alone.
CREATE TABLE ledger (account integer PRIMARY KEY, funds integer NOT NULL) WITH (fillfactor = 70);
INSERT INTO ledger SELECT n - 1, {OPENING_BALANCE} FROM generate_series(1, {ACCOUNTS}) AS n;
ANALYZE ledger;

CREATE FUNCTION transfer(payer integer, payee integer) RETURNS boolean AS $$
BEGIN
    -- One order of locks prevents deadlocks.
    PERFORM 1 FROM ledger WHERE account = least(payer, payee) FOR NO KEY UPDATE;
    UPDATE ledger SET funds = funds - 1 WHERE account = payer AND funds > 0;
    IF FOUND THEN
        UPDATE ledger SET funds = funds + 1 WHERE account = payee;
    END IF;
    RETURN FOUND;
END
$$ LANGUAGE plpgsql;
"""


class _Bank(Bank):
    """It has a connection for each caller. asyncpg's pool would add a query to reset each one."""

    def __init__(self, connections: list[Any]) -> None:
        self._idle = connections

    async def _fetch(self, statement: str, *arguments: int) -> Any:
        connection = self._idle.pop()
        try:
            return await connection.fetchval(statement, *arguments)
        finally:
            self._idle.append(connection)

    async def open_accounts(self) -> None:
        await self._idle[0].execute(_SETUP)

    async def transfer(self, source: int, target: int) -> bool:
        return bool(await self._fetch("SELECT transfer($1, $2)", source, target))

    async def balance(self, account: int) -> int:
        return int(await self._fetch("SELECT funds FROM ledger WHERE account = $1", account))

    async def balances(self) -> list[int]:
        return list(await self._fetch("SELECT array_agg(funds ORDER BY account) FROM ledger"))


class _SynchronousBank(SynchronousBank):
    """It has a connection with one cursor for each thread."""

    def __init__(self, cursors: list[Any]) -> None:
        self._idle = cursors

    def _fetch(self, statement: str, *arguments: int) -> Any:
        cursor = self._idle.pop()
        try:
            return cursor.execute(statement, arguments, prepare=True).fetchone()[0]
        finally:
            self._idle.append(cursor)

    def transfer(self, source: int, target: int) -> bool:
        return bool(self._fetch("SELECT transfer(%s, %s)", source, target))

    def balance(self, account: int) -> int:
        return int(self._fetch("SELECT funds FROM ledger WHERE account = %s", account))


async def connect(stack: AsyncExitStack, number: int, *, url: str) -> Bank:
    connections = [await import_module("asyncpg").connect(url) for _ in range(MOST_CALLERS)]
    for connection in connections:
        stack.callback(connection.terminate)
    return _Bank(connections)


def connect_synchronously(stack: AsyncExitStack, *, url: str) -> SynchronousBank:
    # Without autocommit, each call would also wait for a BEGIN and a COMMIT.
    connections = [
        import_module("psycopg").connect(url, autocommit=True) for _ in range(MOST_CALLERS)
    ]
    return _SynchronousBank([stack.enter_context(each).cursor() for each in connections])
