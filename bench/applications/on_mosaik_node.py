"""The bank of `on_mosaik`, with each application process under ``mosaik node --``."""

from contextlib import AsyncExitStack
from typing import Any

from bench.applications.bank import Bank, SynchronousBank
from bench.applications.on_mosaik import Ledger, LedgerBank
from mosaik import Client, blocking


class _SynchronousBank(SynchronousBank):
    """All threads share one client."""

    def __init__(self, client: blocking.Client[Any, Any, Any]) -> None:
        self._client = client

    def transfer(self, source: int, target: int) -> bool:
        return self._client.execute(Ledger.transfer(source, target)).result

    def balance(self, account: int) -> int:
        return self._client.query(Ledger.balance(account))


async def connect(stack: AsyncExitStack, _number: int) -> Bank:
    client = Client.from_config(machine=Ledger())
    stack.push_async_callback(client.close)
    # A client moves to the leader within its first seconds, which a service spends only once.
    while client.member is None or client.member != client.leader:
        await client.execute(Ledger.open_accounts(0, 0), timeout=60)
    return LedgerBank(client)


def connect_synchronously(stack: AsyncExitStack) -> SynchronousBank:
    client = stack.enter_context(blocking.Client.from_config(machine=Ledger()))
    while client.member is None or client.member != client.leader:
        client.execute(Ledger.open_accounts(0, 0), timeout=60)
    return _SynchronousBank(client)
