"""Three releases of a bank. They have one version and one schema, but compute different balances."""

import random
from dataclasses import dataclass
from typing import Literal, NamedTuple
from uuid import uuid4

import msgspec

from mosaik import Machine, Rejected, command, query


class Order(NamedTuple):
    """A payment. ``then`` is how the payment of its timer ends, or None if it starts no timer."""

    number: int
    account: str
    ending: Literal["return", "reject", "raise"]
    then: Literal["return", "raise"] | None = None


class Receipt(NamedTuple):
    """What one run of a command drew and computed. The message of an error ends with it, in JSON."""

    log_index: int
    time_ms: int
    number: int
    release: str
    amount: int
    token: str
    previous_token: str
    balance: int


@dataclass
class Account:
    balance: int = 0
    token: str = ""


class Bank(Machine, name="bank", events=[Receipt]):
    accounts: dict[str, Account] = {}

    @command
    def pay(self, order: Order) -> Receipt:
        """Change a row, emit an event and perhaps start a timer. Only then end as the order says."""
        account = self.accounts.setdefault(order.account, Account())
        previous = account.token
        amount = random.randrange(1000)
        account.token = uuid4().hex
        self._credit(account, amount)
        where = self.context.cursor.index, self.context.time_ms, order.number
        drawn = type(self).__name__, amount, account.token
        receipt = Receipt(*where, *drawn, previous, account.balance)
        self.emit("paid", receipt)
        if order.then is not None:
            later = Order(-order.number, order.account, order.then)
            self.schedule(Bank.pay(later), after=amount / 1000, key=str(order.number))
        if order.ending == "return":
            return receipt
        error = Rejected if order.ending == "reject" else ZeroDivisionError
        raise error(msgspec.json.encode(receipt).decode())

    def _credit(self, account: Account, amount: int) -> None:
        account.balance += amount

    @query
    def statement(self) -> dict[str, tuple[int, str]]:
        return {name: (each.balance, each.token) for name, each in self.accounts.items()}


class BankWithFee(Bank):
    def _credit(self, account: Account, amount: int) -> None:
        account.balance += amount - 7


class BankWithTax(Bank):
    def _credit(self, account: Account, amount: int) -> None:
        account.balance -= account.balance // 10
        account.balance += amount
