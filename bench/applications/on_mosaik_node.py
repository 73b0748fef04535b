"""The bank of `on_mosaik`, with each application process under ``mosaik node --``."""

from __future__ import annotations

from contextlib import AsyncExitStack

from bench.applications.bank import Bank
from bench.applications.on_mosaik import Ledger, LedgerBank
from mosaik import Client


async def connect(stack: AsyncExitStack, _number: int) -> Bank:
    client = Client.from_config(machine=Ledger())
    stack.push_async_callback(client.close)
    # A client moves to the leader within its first seconds, which a service spends only once.
    while client.member is None or client.member != client.leader:
        await client.execute(Ledger.open_accounts(0, 0), timeout=60)
    return LedgerBank(client)
