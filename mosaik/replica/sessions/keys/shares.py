"""Counts idempotency keys, to limit how many one scope, one credential and the whole group may have.

The counts are replicated. For scopes, see `mosaik.primitives.idempotency_key`.

Theory of operation
-------------------
Keys are counted in time slices, each a 24th of the period for which a key is remembered. A slice counts until
its newest key has expired. So the room of an expired key is free at most that much later, and no page is read
to free it.

There may be as many scopes as keys, so a slice has only `COUNTERS` counters for scopes, and as many for
credentials. When it needs another, it subtracts one from each instead (Misra and Gries, 1982). A count is
therefore never too high, and no choice of scopes can get somebody else refused before a wider limit is
reached. It is too low by less than 1% of all keys.

The shares are fixed. A credential has room for two full scopes, and a full credential leaves room for a
full scope of another. All of this decides which commands are applied, so it is part of the log format.
"""

from collections import Counter
from enum import Enum
from typing import Final, NamedTuple, Self

from msgspec import Struct
from msgspec.structs import replace

from mosaik.primitives.membership import KeyLimits
from mosaik.primitives.session_header import NO_SCOPE

SLICES: Final = 24
COUNTERS: Final = 128


class Limit(Enum):
    """A limit on idempotency keys. Its value is its share of ``max_idempotency_keys``, as a fraction."""

    #: Limit: The keys of one scope, or those without a scope
    #: Value: {Limit.SCOPE.of(100)}% of `max_idempotency_keys`
    #: Beyond it: `TooManyKeys` for a new key in that scope
    #: Warning: `idempotency_keys_nearly_full`, `idempotency_scope_full`
    #: Remedy: Raise `max_idempotency_keys`, or shorten the period. The defaults allow over 100 new keys a
    #:     second.
    SCOPE = (3, 10)
    #: Limit: The keys of one credential
    #: Value: {Limit.CREDENTIAL.of(100)}% of `max_idempotency_keys`
    #: Beyond it: `TooManyKeys` for a new key of that credential
    #: Warning: `idempotency_keys_nearly_full`
    #: Remedy: Raise `max_idempotency_keys`, or shorten the period.
    CREDENTIAL = (2, 3)
    #: Limit: The keys of a group
    #: Value: `max_idempotency_keys`. By default {consensus.max_idempotency_keys}.
    #: Beyond it: `TooManyKeys` for a new key. The command is not applied.
    #: Warning: `idempotency_keys_nearly_full`
    #: Metric: `mosaik_group_idempotency_keys`
    #: Remedy: [Raise the limit, or shorten the period](docs/how-to/use-a-client.md#change-the-limits).
    TABLE = (1, 1)

    def of(self, count: int) -> int:
        """Return how many keys this limit allows if ``max_idempotency_keys`` is ``count``, rounded up."""
        numerator, denominator = self.value
        return -(-count * numerator // denominator)

    def describe(self, count: int) -> str:
        """Describe this limit for an error's message, as in "30% of max_idempotency_keys = 1,000"."""
        numerator, denominator = self.value
        share = "" if self is Limit.TABLE else f"{numerator / denominator:.0%} of "
        return f"{share}max_idempotency_keys = {count:,}"


class Slice(Struct, array_like=True, gc=False):
    """The counts of the idempotency keys that were first used between ``first_ms`` and ``last_ms``.

    Only the newest slice changes. In a group that was converted from an earlier format, the total ``keys``
    includes some that are counted for no scope or credential.
    """

    first_ms: int
    last_ms: int
    keys: int = 0
    callers: dict[str, int] = {}
    #: By the hash of the scope, followed by the name of its credential.
    scopes: dict[bytes, int] = {}


class Fullest(NamedTuple):
    """How many idempotency keys the largest users have, for the status.

    Attributes:
        scope: The most keys in one scope.
        unscoped: The most keys without a scope that one credential has.
        credential: The most keys that one credential has.
        caller: The name of that credential.
    """

    scope: int
    unscoped: int
    credential: int
    caller: str


class Shares:
    """Counts one table's idempotency keys by scope and by credential, to enforce each `Limit`.

    In the methods, ``oldest`` is the timestamp before which keys have expired.
    """

    def __init__(self, slices: list[Slice]) -> None:
        self.slices: Final = slices
        #: The keys in all slices, also in those that have expired and are still here.
        self._total = sum(each.keys for each in slices)

    def copy(self) -> Self:
        newest = [
            replace(each, callers=each.callers.copy(), scopes=each.scopes.copy())
            for each in self.slices[-1:]
        ]
        return type(self)(self.slices[:-1] + newest)

    def count(self, oldest: int) -> int:
        return sum(each.keys for each in self._live(oldest))

    def exceeded(self, caller: str, scope: bytes, oldest: int, limits: KeyLimits) -> Limit | None:
        """Return the limit that one more idempotency key would exceed, or None.

        The scope's limit is checked first, then the credential's, and then the group's.
        """
        most = limits.count
        if self._total < most // 4:  # That is less than any share.
            return None
        live, name = self._live(oldest), scope + caller.encode()
        if sum([each.scopes.get(name, 0) for each in live]) >= Limit.SCOPE.of(most):
            return Limit.SCOPE
        if sum([each.callers.get(caller, 0) for each in live]) >= Limit.CREDENTIAL.of(most):
            return Limit.CREDENTIAL
        return Limit.TABLE if sum([each.keys for each in live]) >= most else None

    def add(self, caller: str, scope: bytes, time_ms: int, oldest: int, limits: KeyLimits) -> None:
        """Count a new idempotency key for its scope, its caller's credential and the group."""
        slices = self.slices
        self.release(oldest)  # Or a replica that has not done so would continue an expired slice.
        if not slices or time_ms - slices[-1].first_ms > limits.period_ms // SLICES:
            slices.append(Slice(time_ms, time_ms))
        newest = slices[-1]
        newest.last_ms = time_ms
        newest.keys += 1
        self._total += 1
        _count(newest.callers, caller)
        _count(newest.scopes, scope + caller.encode())

    def release(self, oldest: int) -> None:
        while self.slices and self.slices[0].last_ms < oldest:
            self._total -= self.slices.pop(0).keys

    def fullest(self, oldest: int) -> Fullest:
        scopes, callers = Counter[bytes](), Counter[str]()
        for each in self._live(oldest):
            scopes.update(each.scopes)
            callers.update(each.callers)
        caller = max(callers, key=callers.__getitem__, default="")
        unscoped = [scopes.pop(name) for name in [*scopes] if name.startswith(NO_SCOPE)]
        scope = max(scopes.values(), default=0)
        return Fullest(scope, max(unscoped, default=0), callers[caller], caller)

    def _live(self, oldest: int) -> list[Slice]:
        return [each for each in self.slices if each.last_ms >= oldest]


def _count[Name](counters: dict[Name, int], name: Name) -> None:
    if name in counters:
        counters[name] += 1
    elif len(counters) < COUNTERS:
        counters[name] = 1
    else:
        rest = {other: count - 1 for other, count in counters.items() if count > 1}
        counters.clear()
        counters.update(rest)
