"""The view that lets commands use stored elements as a `deque`.

The elements are stored under consecutive numbers, so a change in the middle renumbers the shorter side.
"""

import operator
import sys
from collections import deque
from collections.abc import Iterable, Iterator, MutableSequence
from itertools import islice
from typing import Any, Final

from mosaik.machines.machine.views.elements import VALUES
from mosaik.machines.machine.views.view import ContainerView, on_copy, real, reflected

_MUTATED: Final = "deque mutated during iteration"


class DequeView(ContainerView, MutableSequence[Any]):
    """A view that lets a command or query use an attribute's stored rows as a `deque`."""

    __slots__ = ("_elements",)
    stands_for = deque

    @property
    def maxlen(self) -> Any:
        return self._elements.empty.maxlen

    def copy(self) -> deque[Any]:
        return deque(self, self.maxlen)

    def __iter__(self) -> Iterator[Any]:
        return self._elements.iterate(VALUES, False, _MUTATED)

    def __reversed__(self) -> Iterator[Any]:
        return self._elements.iterate(VALUES, True, _MUTATED)

    def _sort_key(self, index: Any) -> int:
        self._elements.access.check()
        at = operator.index(index)
        if not -len(self) <= at < len(self):
            raise IndexError("deque index out of range")
        return int(self._elements.rows.end(0)) + at % len(self)

    def __getitem__(self, index: Any) -> Any:
        return self._elements.get(self._sort_key(index))

    def __setitem__(self, index: Any, value: Any) -> None:
        self._elements.put(self._sort_key(index), None, value)

    def __delitem__(self, index: Any) -> None:
        sort_key, first, last = self._sort_key(index), self._sort_key(0), self._sort_key(-1)
        self._elements.delete(sort_key)
        self._move_gap(sort_key, first if sort_key - first < last - sort_key else last)

    def _move_gap(self, gap: int, to: int) -> None:
        step = 1 if gap < to else -1
        for sort_key in range(gap, to, step):
            self._elements.move(sort_key + step, sort_key)

    def insert(self, index: int, value: Any) -> None:
        if len(self) == self.maxlen:
            raise IndexError("deque already at its maximum size")
        at = slice(operator.index(index)).indices(len(self))[1]
        is_left = at < len(self) - at
        gap = self._elements.beyond(0 if is_left else -1)
        sort_key = gap + (at if is_left else at - len(self))
        self._move_gap(gap, sort_key)
        self._elements.put(sort_key, None, value)

    def _push(self, side: int, value: Any) -> None:
        elements = self._elements
        elements.put(elements.beyond(side), None, value)
        if self.maxlen is not None and len(self) > self.maxlen:
            elements.delete(elements.rows.end(~side))

    def _pop(self, side: int) -> Any:
        if not self:
            raise IndexError("pop from an empty deque")
        sort_key = self._elements.rows.end(side)
        value = self._elements.get(sort_key)
        self._elements.delete(sort_key)
        return value

    def append(self, value: Any) -> None:
        self._push(-1, value)

    def appendleft(self, value: Any) -> None:
        self._push(0, value)

    def extendleft(self, values: Iterable[Any]) -> None:
        for value in real(values):
            self._push(0, value)

    def pop(self) -> Any:  # type: ignore[override]  # as in `deque`
        return self._pop(-1)

    def popleft(self) -> Any:
        return self._pop(0)

    def index(self, value: Any, start: int = 0, stop: int = sys.maxsize) -> int:
        start, stop, _ = slice(start, stop).indices(len(self))
        for at, each in enumerate(islice(self, start, stop), start):
            if each is value or each == value:
                return at
        raise ValueError(f"{value!r} is not in deque")

    def rotate(self, steps: int = 1, /) -> None:
        elements, right = self._elements, operator.index(steps) % (len(self) or 1)
        count, side = min((right, -1), (len(self) - right, 0))
        for _ in range(count):
            elements.move(elements.rows.end(side), elements.beyond(~side))

    def __imul__(self, times: int) -> Any:  # type: ignore[misc]  # `__mul__` is untyped
        repeated = self.copy() * times
        self.clear()
        self.extend(repeated)
        return self

    __add__ = on_copy(operator.add)
    __mul__ = __rmul__ = on_copy(operator.mul)
    __lt__ = on_copy(operator.lt)
    __le__ = on_copy(operator.le)
    __gt__ = on_copy(operator.gt)
    __ge__ = on_copy(operator.ge)
    __radd__ = reflected(operator.add)
