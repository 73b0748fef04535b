"""Whether the checker would have seen a stale read in a history of a `Map`."""

from __future__ import annotations

from collections.abc import Sequence

from mosaik.testing.linearizability import (
    Operation,
    assert_linearizable,
    check_linearizable,
    with_stale_read,
)
from tests.testing.linearizability.kinds import inserted, is_read

__all__ = ["assert_linearizable_and_stale_read_caught"]


def assert_linearizable_and_stale_read_caught(operations: Sequence[Operation]) -> None:
    """The history has an order, and a copy with one stale read has none.

    Both are asked here, of the same operations: a history from which writes were left out is rejected
    with or without a stale read, and that would show nothing of the checker.

    Raises:
        NotLinearizable: the history has no order as it is.
        Vacuous: no read can be made stale.
    """
    assert_linearizable(operations)
    stale = with_stale_read(operations, is_read=is_read, written=inserted)
    assert check_linearizable(stale), "the checker let a stale read pass"
