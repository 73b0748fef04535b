"""Checks that a history could have revealed a bug. One without concurrency or failover proves little."""

from collections import defaultdict
from collections.abc import Callable, Hashable, Sequence
from itertools import pairwise
from typing import Final

from mosaik.testing.linearizability import Operation, Vacuous

#: The minimum fraction of completed operations that are reads, and that are exchanges.
_MIN_KIND: Final = 0.05
#: The minimum fraction that overlap the previous operation.
_MIN_CONCURRENT: Final = 0.1
#: The minimum fraction that overlap the previous operation on the same key.
_MIN_CONCURRENT_ON_KEY: Final = 0.01

Predicate = Callable[[Operation], bool]


def _returned_true(each: Operation) -> bool:
    return each.output is True


def assert_not_vacuous(
    operations: Sequence[Operation],
    changes: Sequence[tuple[float, float]],
    *,
    is_read: Predicate,
    is_exchange: Predicate | None = None,
    succeeded: Predicate = _returned_true,
) -> None:
    """Assert that a history contains the situations in which a replication bug would be visible.

    The history must meet all of these conditions:

    - At least 5% of the completed operations are reads.
    - If `is_exchange` is given, at least 5% are exchanges, and one of them succeeded.
    - At least 10% overlap the previous operation, and 1% the previous one on the same key.
    - Some operation was in flight during a leader change.
    - After a leader change, a client read a key that was written before it.

    Args:
        operations: The operations in the order in which they began, as from `History.operations`.
        changes: For each leader change, when the old leader stopped and when the new one started.
            The times are those of `History.mark`.
        is_read: Returns whether an operation is a strong read.
        is_exchange: Returns whether an operation is a compare-and-exchange. Omit it if the state
            machine has none.
        succeeded: Returns whether an exchange succeeded. The default is that its output is True.

    Raises:
        Vacuous: A condition is not met. The message says which.
    """
    completed = [each for each in operations if each.ended is not None]
    _require_share("reads", is_read, completed)
    exchanges = is_exchange or _never
    if is_exchange is not None:
        _require_share("exchanges", is_exchange, completed)
        if not any(is_exchange(each) and succeeded(each) for each in completed):
            raise Vacuous(
                "no exchange succeeded; pass succeeded= if a successful exchange does "
                "not return True"
            )
    by_key: defaultdict[Hashable, list[Operation]] = defaultdict(list)
    for each in completed:
        by_key[each.key].append(each)
    per_key = (_MIN_CONCURRENT_ON_KEY, by_key.values(), " on the same key")
    for share, groups, where in ((_MIN_CONCURRENT, [completed], ""), per_key):
        overlaps = sum(map(_count_overlaps, groups))
        if overlaps < share * len(completed):
            raise Vacuous(
                f"only {overlaps} of {len(completed)} operations overlap the previous "
                f"one{where}: use more concurrent clients"
            )
    # An operation with an unknown outcome counts only if it began during the change. An earlier one
    # may have been lost long before.
    if not any(
        each.call < end and start < (each.call if each.ended is None else each.ended)
        for start, end in changes
        for each in operations
    ):
        raise Vacuous(
            f"no operation was in flight during any of {len(changes)} leader changes; "
            "rejected and failed operations do not count, so keep the clients running "
            "from before the leader fails until they get results again"
        )
    written: dict[object, float] = {}
    for each in completed:
        # A failed exchange writes nothing.
        if not is_read(each) and (not exchanges(each) or succeeded(each)):
            written[each.key] = min(each.ended or 0, written.get(each.key, float("inf")))
    if not any(
        end < each.call and written.get(each.key, end) < start
        for start, end in changes
        for each in completed
        if is_read(each) or exchanges(each)
    ):
        raise Vacuous(
            "after a leader change, no client read a key that was written before the change"
        )


def _count_overlaps(completed: Sequence[Operation]) -> int:
    return sum(one.call < other.call < (one.ended or 0) for one, other in pairwise(completed))


def _never(_: Operation) -> bool:
    return False


def _require_share(kind: str, predicate: Predicate, completed: Sequence[Operation]) -> None:
    count = sum(map(predicate, completed))
    if not completed or count < len(completed) * _MIN_KIND:
        raise Vacuous(f"only {count} of {len(completed)} operations are {kind}")
