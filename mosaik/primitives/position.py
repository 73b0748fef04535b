"""Log positions: terms, indices and ranges, as subclasses of `int` and `tuple`."""

from collections.abc import Callable, Iterable, Iterator
from itertools import count, repeat
from typing import Annotated, Any, Final, NamedTuple, NoReturn, Self

import msgspec

__all__ = ["Applied", "Cursor", "Index", "IndexRange", "Term"]


#: The largest term, index or round accepted from a peer. Its successor still fits every store and
#: message.
MAX_COUNT: Final = (1 << 62) - 1
#: A term, index or round, with the bounds that are checked when it is decoded.
Count = Annotated[int, msgspec.Meta(ge=0, le=MAX_COUNT)]


class Index(int):
    """A log index. The first entry has index 1, and 0 is the position before it."""


class Term(int):
    """A Raft term. Nodes start in term 0, and the first election is for term 1 (thesis §3.3)."""


class Applied[R](Index):
    """The log index at which a command was applied, with the state machine's result.

    It has no truth value, because ``if await group.execute(...)`` would hold for a result of False too.

    Attributes:
        result: The value that `StateMachine.apply` returned.
    """

    # No `__slots__`: a subclass of int can hold attributes only in a `__dict__`.
    result: R

    def __new__(cls, index: int, result: R) -> Self:
        self = int.__new__(cls, index)
        self.result = result
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (int(self), self.result)

    def __bool__(self) -> NoReturn:
        raise TypeError(
            f"the command was applied at index {int(self)}; do not repeat it. But execute() returns "
            "that index, which is neither true nor false. Test its .result"
        )

    def __str__(self) -> str:
        return str(int(self))

    def __repr__(self) -> str:
        return f"Applied({int(self)}, result={self.result!r})"


class Cursor(NamedTuple):
    """The term and index of a log entry, which Raft libraries also call a log id.

    Cursors sort by term and then by index. That is Raft's "more up-to-date" order (thesis §3.6.1).
    """

    term: Count = 0
    index: Count = 0  # type: ignore[assignment]  # shadows the unused tuple.index

    def is_behind(self, other: Cursor) -> bool:
        """Return True if a log that ends here is less up-to-date than one that ends at `other`."""
        return self < other

    def __str__(self) -> str:
        return f"(t:{self.term},i:{self.index})"


class _Ends(NamedTuple):
    start: int
    end: int


class IndexRange(_Ends):
    """The log indices from `start` to `end`, inclusive. The range `0..0` is empty."""

    __slots__ = ()

    @classmethod
    def _make(cls, iterable: Iterable[int]) -> IndexRange:  # type: ignore[override]  # narrower return type
        # The inherited `_make`, which `_replace` calls, expects `len` to be the number of fields.
        start, end = iterable
        return IndexRange(start, end)

    def __len__(self) -> int:
        return self.end - self.start + 1 if self.end >= self.start > 0 else 0

    def __contains__(self, index: object) -> bool:
        return isinstance(index, int) and self.start <= index <= self.end and self.start > 0

    def __str__(self) -> str:
        return f"[{self.start}..{self.end}]"


def applied_from(first: int) -> Iterator[Applied[Any]]:
    """Return an iterator of `Applied` objects for the log indices from ``first`` on.

    The caller must set the ``result`` of each. Skipping the constructor in this way halves the cost.
    """
    new: Callable[..., Applied[Any]] = int.__new__
    return map(new, repeat(Applied), count(first))
