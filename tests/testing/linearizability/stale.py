"""A self-test of the checker on a real history of a `Map`."""

from collections.abc import Callable, Sequence

from mosaik.testing.linearizability import (
    Operation,
    Vacuous,
    assert_linearizable,
    check_linearizable,
)
from tests.testing.linearizability.kinds import inserted, is_read
from tests.testing.linearizability.vacuity import Predicate


def assert_linearizable_and_stale_read_caught(operations: Sequence[Operation]) -> None:
    """Assert that the history is linearizable, and that a copy with one stale read is not.

    Both checks must use the same operations. A history that lacks some writes would be rejected
    even without the stale read, which would prove nothing about the checker.

    Raises:
        NotLinearizable: The unmodified history is not linearizable.
        Vacuous: No read can be made stale.
    """
    assert_linearizable(operations)
    stale = with_stale_read(operations, is_read=is_read, written=inserted)
    assert check_linearizable(stale), "the checker accepted a stale read"


def with_stale_read(
    operations: Sequence[Operation],
    *,
    is_read: Predicate,
    written: Callable[[Operation], object | None],
) -> list[Operation]:
    """Return a copy of a history in which one read returns an overwritten value.

    The copy is not linearizable. Use it to verify that a model and the checker would catch a stale
    read.

    Args:
        operations: The operations in the order in which they began. No two may write the same value
            to the same key.
        is_read: Returns whether an operation is a strong read.
        written: Returns the value that an operation certainly wrote, or None.

    Raises:
        Vacuous: No read follows two consecutive writes to its key.
    """
    for position in range(len(operations) - 1, -1, -1):
        read = operations[position]
        if read.ended is None or not is_read(read):
            continue
        before = [
            each
            for each in operations[:position]
            if each.key == read.key and each.ended is not None and each.ended < read.call
        ]
        writes = [each for each in before if written(each) is not None]
        for old in writes:
            if any(old.ended is not None and old.ended < new.call for new in writes):
                stale = read._replace(output=written(old))
                return [*operations[:position], stale, *operations[position + 1 :]]
    raise Vacuous("no read can be made stale: none follows two writes to its key")
