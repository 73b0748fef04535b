"""`Quota`: the limit on the bytes of the mutable rows that one long query holds, over all attributes."""

from collections.abc import Callable
from typing import Final, NoReturn, Protocol

#: The rows may exceed the limit by this factor before they are counted again, which takes long.
_SLACK: Final = 1.1


class _Lender(Protocol):
    """The `Loans` of one attribute."""

    @property
    def size(self) -> int: ...

    def forget_released(self) -> None: ...


class Quota:
    """Calls `refuse` if the query holds more than `limit` bytes. Only the query's thread may use it."""

    def __init__(self, limit: int, refuse: Callable[[], NoReturn]) -> None:
        self._limit, self._refuse = limit, refuse
        self._lenders: Final[dict[_Lender, None]] = {}

    def check(self, grown: _Lender) -> None:
        """Check the limit after `grown` has lent more rows."""
        self._lenders[grown] = None
        if self._size() > _SLACK * self._limit:
            for lender in self._lenders:
                lender.forget_released()
            if self._size() > self._limit:
                self._refuse()

    def _size(self) -> int:
        return sum(lender.size for lender in self._lenders)

    def close(self) -> None:
        """Break the reference cycle with the lenders, so that their rows are freed at once."""
        self._lenders.clear()
