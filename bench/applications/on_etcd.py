"""The bank in etcd, with a key for each account, through the asyncio gRPC client aetcd."""

from contextlib import AsyncExitStack
from importlib import import_module
from typing import Any, Final

from bench.applications.bank import ACCOUNTS, OPENING_BALANCE, Bank

_PREFIX: Final = b"bank/"
_KEYS: Final = [b"%b%04d" % (_PREFIX, account) for account in range(ACCOUNTS)]
#: etcd's default limit.
_OPERATIONS_PER_TRANSACTION: Final = 128


class _Bank(Bank):
    def __init__(self, client: Any) -> None:
        self._client = client
        self._operations = client.transactions

    def _put(self, key: bytes, balance: int) -> Any:
        return self._operations.put(key, str(balance).encode())

    async def open_accounts(self) -> None:
        puts = [self._put(key, OPENING_BALANCE) for key in _KEYS]
        for start in range(0, ACCOUNTS, _OPERATIONS_PER_TRANSACTION):
            await self._client.transaction(
                [], puts[start : start + _OPERATIONS_PER_TRANSACTION], []
            )

    async def transfer(self, source: int, target: int) -> bool:
        reads = [self._operations.get(_KEYS[account]) for account in (source, target)]
        _, replies = await self._client.transaction([], reads, [])
        is_written = False
        while not is_written:
            [(_, payer)], [(_, payee)] = replies
            if int(payer.value) == 0:
                return False
            unchanged = [self._operations.mod(it.key) == it.mod_revision for it in (payer, payee)]
            debit = self._put(payer.key, int(payer.value) - 1)
            credit = self._put(payee.key, int(payee.value) + 1)
            # After a conflict, the same call reads again, which saves the next attempt a round trip.
            is_written, replies = await self._client.transaction(unchanged, [debit, credit], reads)
        return True

    async def balance(self, account: int) -> int:
        item = await self._client.get(_KEYS[account])
        return int(item.value)

    async def balances(self) -> list[int]:
        items = await self._client.get_prefix(_PREFIX)
        return [int(item.value) for item in items]


async def connect(stack: AsyncExitStack, number: int, *, leader: str) -> Bank:
    host, _, port = leader.partition(":")
    client = import_module("aetcd").Client(host, int(port))
    return _Bank(await stack.enter_async_context(client))
