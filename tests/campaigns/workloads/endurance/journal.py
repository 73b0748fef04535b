"""The client and the model of the ledger's journal, whose entries have idempotency keys and expire.

The n-th entry and its key are derived from n. So the model of the rows is a range of numbers.
"""

import random
import time
from collections import Counter, deque
from collections.abc import Generator
from contextlib import contextmanager, suppress
from math import inf
from typing import Any, Final, NamedTuple

from mosaik import Client
from mosaik.errors import ResultUnavailable
from tests.campaigns.workloads.endurance.machines import Journal, Ledger

__all__ = ["KEY_PERIOD", "JournalModel"]

#: Seconds for which the group remembers a key. Only the first half has repeats, so none arrives too late.
KEY_PERIOD: Final = 180.0
_KEPT_ENTRIES: Final = 100
_ENTRIES_PER_EXPIRY: Final = 10


class _FirstUse(NamedTuple):
    number: int
    result: int | None
    sent_at: float


class JournalModel:
    """Records, repeats and expires entries, and checks each result."""

    def __init__(self, counts: Counter[str], seed: int) -> None:
        self._counts: Final = counts
        self._rng: Final = random.Random(seed)
        self._uses: Final = deque[_FirstUse](maxlen=1000)
        self._pending: Final = set[int]()
        self._first = 0
        self._next = 0
        #: A purge may have dropped the results below the one number, and must have below the other.
        self._maybe_purged: float = 0
        self._purged = 0

    async def record(self, client: Client[Any, Any, Any]) -> None:
        """Add an entry under a new key, and now and then expire the oldest entries."""
        number = self._next
        self._next += 1
        self._pending.add(number)
        sent_at = time.monotonic()
        self._uses.append(_FirstUse(number, await self._send(client, number), sent_at))
        self._pending.remove(number)
        self._counts["idempotency keys"] += 1
        if number % _ENTRIES_PER_EXPIRY == 0:
            await self._expire(client)

    async def repeat(self, client: Client[Any, Any, Any]) -> None:
        """Send a key again that any site has used."""
        since = time.monotonic() - KEY_PERIOD / 2
        uses = [each for each in self._uses if each.sent_at > since]
        if not uses:
            return
        # Just after a purge, only the newest keys have results.
        use = self._rng.choice(self._rng.choice((uses, uses[-10:])))
        is_purged = use.number < self._purged
        result = await self._send(client, use.number)
        if result is None:
            self._counts["repeats after a purge"] += 1
            return
        assert not is_purged, f"key {use.number} has a result after the purge"
        assert result == use.result, f"key {use.number} got {use.result}, and then {result}"
        self._counts["repeats"] += 1

    @contextmanager
    def purging(self) -> Generator[None]:
        """Expect a purge to begin and to complete during the block."""
        acknowledged = self._lowest_unanswered()
        self._maybe_purged = inf
        yield
        self._maybe_purged = self._next
        self._purged = acknowledged

    def check(self, holder: str, journal: Journal) -> None:
        """Check, without load, that each key was applied once and exactly the expired entries are gone."""
        numbers = list(range(self._first, self._next))
        expected = Journal(self._next, self._first, numbers, numbers)
        assert journal == expected, f"{holder} has {journal}, and the model {expected}"

    def _lowest_unanswered(self) -> int:
        return min(self._pending, default=self._next)

    async def _send(self, client: Client[Any, Any, Any], number: int) -> int | None:
        try:
            applied = await client.execute(Ledger.record(number), idempotency_key=str(number))
        except ResultUnavailable:
            assert number < self._maybe_purged, f"key {number} has lost its result"
            return None
        return int(applied.result)

    async def _expire(self, client: Client[Any, Any, Any]) -> None:
        # An entry that is still on its way could be applied before or after its expiry.
        stop = min(self._next - _KEPT_ENTRIES, self._lowest_unanswered())
        self._first = max(self._first, stop)
        with suppress(ResultUnavailable):  # The machine adds up the deleted rows for `check`.
            await client.execute(Ledger.expire(stop))
        self._counts["rows expired"] = self._first
