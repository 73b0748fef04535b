"""A self-test of the checker on a real history of a `Map`."""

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
