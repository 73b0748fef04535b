"""The model of the bank. It runs none of its code, and knows only what clients were told.

Receipts name their log index, release and random values. In that order, each must continue from the last
successful one of its account. A run that is lost, repeated or not rolled back breaks this chain.
"""

from collections import Counter
from collections.abc import Callable
from typing import Final

from tests.campaigns.workloads.mixed_code.machines import Order, Receipt

#: By release, the balance after a payment.
RELEASES: Final[dict[str, Callable[[int, int], int]]] = {
    "Bank": lambda balance, amount: balance + amount,
    "BankWithFee": lambda balance, amount: balance + amount - 7,
    "BankWithTax": lambda balance, amount: balance + amount - balance // 10,
}


class Model:
    """The expected accounts. Each method raises `AssertionError` for what contradicts them."""

    def __init__(self) -> None:
        self.accounts: Final[dict[str, tuple[int, str]]] = {}
        self.counts: Final = Counter[str]()
        self._receipts: Final[dict[int, Receipt]] = {}
        # These three are by order number, and hold what `check` has yet to see.
        self._orders: Final[dict[int, Order]] = {}
        self._due_ms: Final[dict[int, int]] = {}
        self._events: Final[dict[int, Receipt]] = {}

    def on_answer(self, order: Order, ending: str, receipt: Receipt) -> None:
        """Record the answer to a call. A repeat of its idempotency key must get the same, or fail anew."""
        is_own = (ending, receipt.number) == (order.ending, order.number)
        assert is_own, f"{order} ended with {ending} {receipt}"
        if (first := self._receipts.get(order.number)) is not None:
            is_repeat = receipt != first if ending == "raise" else receipt == first
            assert is_repeat, f"a repeat got {receipt} after {first}"
            self.counts["repeats"] += 1
            return
        self._receipts[order.number] = receipt
        self._orders[order.number] = order
        if order.ending == order.then == "return":
            self._orders[-order.number] = Order(-order.number, order.account, "return")
            self._due_ms[-order.number] = receipt.time_ms + receipt.amount

    def on_event(self, receipt: Receipt) -> None:
        assert receipt.number not in self._events, f"a second event: {receipt}"
        self._events[receipt.number] = receipt

    def missing_events(self) -> list[Order]:
        """Return the successful orders, also of timers, whose event has not arrived."""
        successful = (each for each in self._orders.values() if each.ending == "return")
        return [each for each in successful if each.number not in self._events]

    def check(self) -> None:
        """Advance by everything since the last check. No call may be in flight."""
        assert not self.missing_events(), f"no event for {self.missing_events()}"
        for number, due_ms in self._due_ms.items():
            fired = self._receipts[number] = self._events[number]
            assert fired.time_ms >= due_ms, f"a timer fired before {due_ms}: {fired}"
            self.counts["timers"] += 1
        self._due_ms.clear()
        for receipt in sorted(self._receipts[number] for number in self._orders):
            self._follow(self._orders.pop(receipt.number), receipt)
        assert not self._events, f"events without a successful command: {self._events}"

    def _follow(self, order: Order, receipt: Receipt) -> None:
        balance, token = self.accounts.get(order.account, (0, ""))
        balance = RELEASES[receipt.release](balance, receipt.amount)
        is_next = (receipt.balance, receipt.previous_token) == (balance, token)
        assert is_next, f"{receipt} should follow {token!r} with the balance {balance}"
        self.counts.update((order.ending, receipt.release))
        if order.ending == "return":
            event = self._events.pop(order.number)
            assert event == receipt, f"the event {event} differs from the answer {receipt}"
            self.accounts[order.account] = balance, receipt.token
