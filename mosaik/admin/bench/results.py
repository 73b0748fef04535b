"""The results of the storage benchmark, in which stores take short turns, and the advice derived from them.

Other work on the computer changes all times, so only times from the same turn are compared. A store is faster
than another if it wins nearly every turn by a margin. Any other difference counts as noise.
"""

from collections.abc import Callable, Sequence
from statistics import median
from typing import Final

import msgspec

#: With fewer turns, a store could win nearly all by chance.
MIN_TURNS: Final = 8
_MARGIN: Final = 1.1
_SHARE_OF_TURNS: Final = 0.8


class Turn(msgspec.Struct, frozen=True):
    """The measurements of one store in one turn of the benchmark. Rates are in log entries per second."""

    commit_p50_ms: float
    batched_per_second: float
    read_per_second: float | None


class Measurement(msgspec.Struct, frozen=True, kw_only=True):
    """The measurements of one store over all turns of the benchmark.

    Each rate is the median of the turns, in log entries per second. A value that is unknown is None.
    """

    name: str
    power_safe: bool
    commit_p50_ms: float
    commit_p99_ms: float
    batched_per_second: float
    read_per_second: float | None
    bytes_per_entry: float | None
    turns: Sequence[Turn]


class Failure(msgspec.Struct, frozen=True):
    """A store that could not be measured."""

    name: str
    problem: str


class Comparison(msgspec.Struct, frozen=True, kw_only=True):
    """The result of the storage benchmark.

    ``bare_file`` is the baseline: a plain file below ``directory`` that was written and synced directly.
    """

    directory: str
    bare_file: Measurement
    stores: Sequence[Measurement]
    failures: Sequence[Failure]
    advice: str


def advise(stores: Sequence[Measurement]) -> str:
    """Return one sentence that recommends a store, among the stores that survive a power loss."""
    safe = [store for store in stores if store.power_safe]
    if not safe:
        return "No store that survives a power loss was measured, so there is none to recommend."
    if len(safe) == 1:
        return f"Only {safe[0].name} ran and survives a power loss; install or name another."
    if len(safe[0].turns) < MIN_TURNS:
        return "There were too few turns to tell a difference from noise; raise --seconds."
    singles = _fastest(safe, lambda turn: turn.commit_p50_ms)
    batches = _fastest(safe, lambda turn: 1 / turn.batched_per_second)
    both = [name for name in singles if name in batches]
    if not both:
        return (
            f"Choose {' or '.join(singles)} for the fastest single commits, and "
            f"{' or '.join(batches)} for the fastest batches."
        )
    if len(both) > 1:
        choice = "sqlite, which needs no driver" if "sqlite" in both else "by ease of operation"
        names = f"{', '.join(both[:-1])} and {both[-1]}"
        return f"The differences in writing between {names} are noise, so choose {choice}."
    return (
        f"For speed choose {both[0]}: each other store was slower in single commits or in batches."
    )


def _fastest(stores: Sequence[Measurement], cost: Callable[[Turn], float]) -> list[str]:
    """Return the names of the fastest store and of the stores that are not clearly slower."""
    best = min(stores, key=lambda store: median(map(cost, store.turns)))

    def is_beaten(store: Measurement) -> bool:
        pairs = zip(best.turns, store.turns, strict=True)
        losses = sum(cost(own) > _MARGIN * cost(winner) for winner, own in pairs)
        return losses >= _SHARE_OF_TURNS * len(store.turns)

    return [store.name for store in stores if not is_beaten(store)]
