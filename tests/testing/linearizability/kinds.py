"""Classification of the operations in a history of a `Map`."""

from typing import Any

from mosaik.machines import Map
from mosaik.testing.linearizability import Operation

__all__ = ["inserted", "is_exchange", "is_read"]


def is_read(each: Operation) -> bool:
    """Return whether the operation is a strong read."""
    return isinstance(each.input, Map.Get)


def is_exchange(each: Operation) -> bool:
    """Return whether the operation is a compare-and-exchange."""
    return isinstance(each.input, Map.Exchange)


def _is_insertion(each: Operation) -> bool:
    return isinstance(each.input, Map.Insert)


def inserted(each: Operation) -> Any:
    """Return the value that the operation certainly inserted, or None."""
    return each.input.value if _is_insertion(each) and each.ended is not None else None
