"""The shares of scopes and credentials: who is refused, and who never is."""

import random
from collections import Counter

from mosaik.primitives.membership import DEFAULT_KEY_LIMITS, KeyLimits
from mosaik.replica.sessions.keys.shares import COUNTERS, SLICES, Limit, Shares, Slice
from mosaik.services.status.limits import NEARLY_FULL

LIMITS = KeyLimits(3000, 2400)


def flood(shares: Shares, caller: str, scope: int, time_ms: int = 0) -> tuple[int, Limit]:
    """Add keys until one is refused. Return how many have passed, and the reason."""
    passed, name, oldest = 0, scope.to_bytes(8), time_ms - LIMITS.period_ms
    while (limit := shares.exceeded(caller, name, oldest, LIMITS)) is None:
        shares.add(caller, name, time_ms, oldest, LIMITS)
        passed += 1
    return passed, limit


def test_full_scope_or_credential_leaves_another_a_whole_share() -> None:
    shares = Shares([])
    assert [flood(shares, caller, scope) for caller in ("web", "job") for scope in range(3)] == [
        (900, Limit.SCOPE),
        (900, Limit.SCOPE),
        (200, Limit.CREDENTIAL),
        (900, Limit.SCOPE),
        (100, Limit.TABLE),
        (0, Limit.TABLE),
    ]
    assert shares.fullest(0) == (900, 900, 2000, "web")
    assert [flood(shares, "web", 0, at)[0] for at in (2400, 2401)] == [0, 900]


def test_counts_of_many_scopes_are_never_too_high_and_nearly_exact() -> None:
    rng, shares, held = random.Random(1), Shares([]), Counter[bytes]()
    for time_ms in range(20_000):
        scope = rng.choice([1, 2, rng.randrange(5000), rng.randrange(5000)]).to_bytes(8)
        shares.add("", scope, time_ms // 10, 0, LIMITS)
        held[scope] += 1
    counted = sum((Counter(each.scopes) for each in shares.slices), Counter[bytes]())
    assert all(0 <= held[scope] - counted[scope] < 200 for scope in held)
    assert max(len(each.scopes) for each in shares.slices) <= COUNTERS
    assert len(shares.slices) <= SLICES + 1


def test_keys_without_a_caller_count_only_against_the_table() -> None:
    shares = Shares([Slice(0, 0, keys=2500)])
    assert flood(shares, "", 0) == (500, Limit.TABLE)


def test_default_share_of_a_scope_holds_a_hundred_keys_a_second_without_a_warning() -> None:
    counted_ms = DEFAULT_KEY_LIMITS.period_ms * (SLICES + 1) // SLICES + 1
    warning_from = NEARLY_FULL * Limit.SCOPE.of(DEFAULT_KEY_LIMITS.count)
    assert 100 * counted_ms / 1000 < warning_from
