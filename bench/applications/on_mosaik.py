"""The bank as a `Machine` on SQLite, with a member in each application process."""

from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, Final

from bench.applications.bank import ACCOUNTS, OPENING_BALANCE, PROCESSES, Bank
from mosaik import Client, ConsensusConfig, Group, GroupKey, Machine, Network, command, query

_ACCOUNTS_PER_COMMAND: Final = 1000


class Ledger(Machine, name="ledger"):
    """The balance of each account."""

    funds: dict[int, int] = {}

    @command
    def open_accounts(self, start: int, stop: int) -> None:
        for account in range(start, stop):
            self.funds[account] = OPENING_BALANCE

    @command
    def transfer(self, source: int, target: int) -> bool:
        is_covered = self.funds[source] > 0
        if is_covered:
            self.funds[source] -= 1
            self.funds[target] += 1
        return is_covered

    @query
    def balance(self, account: int) -> int:
        return self.funds[account]

    @query
    def balances(self) -> list[int]:
        return [self.funds[account] for account in range(ACCOUNTS)]


class LedgerBank(Bank):
    """The bank through a member or a client."""

    def __init__(self, group: Group[Any, Any, Any] | Client[Any, Any, Any]) -> None:
        self._group = group

    async def open_accounts(self) -> None:
        for start in range(0, ACCOUNTS, _ACCOUNTS_PER_COMMAND):
            await self._group.execute(Ledger.open_accounts(start, start + _ACCOUNTS_PER_COMMAND))

    async def transfer(self, source: int, target: int) -> bool:
        applied = await self._group.execute(Ledger.transfer(source, target))
        return applied.result

    async def balance(self, account: int) -> int:
        return await self._group.query(Ledger.balance(account))

    async def balances(self) -> list[int]:
        return await self._group.query(Ledger.balances())


async def connect(
    stack: AsyncExitStack, number: int, *, directory: str, addresses: list[str], **consensus: Any
) -> Bank:
    network = Network(
        "bank", data_dir=Path(directory, str(number)), listen=addresses[number], bootstrap=addresses
    )
    await stack.enter_async_context(network)
    config = ConsensusConfig(bootstrap_expect=PROCESSES, bootstrap_delay=0.2, **consensus)
    group = await stack.enter_async_context(
        network.groups()
        .with_key(GroupKey.from_file(Path(directory, "group.key")))
        .with_consensus_config(config)
        .with_state_machine(Ledger())
        .with_log_storage("sqlite")
        .join()
    )
    await group.when().online()
    return LedgerBank(group)
