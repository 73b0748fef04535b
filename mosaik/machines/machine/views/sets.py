"""The view that lets commands use stored elements as a `set`. It iterates and pops in sorted order."""

# The stubs of `operator` leave some of its functions untyped.
# pyright: reportUnknownArgumentType=false, reportUnknownMemberType=false

import operator
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from mosaik.machines.machine.views.elements import KEYS
from mosaik.machines.machine.views.view import ContainerView, on_copy, real, reflected


def _is_set(value: object) -> bool:
    return isinstance(value, set | frozenset)


def _in_place(update: Callable[[Any, Any], None]) -> Any:
    def method(self: Any, other: Any) -> Any:
        if not _is_set(other):
            return NotImplemented
        update(self, other)
        return self

    return method


class SetView(ContainerView):
    """A view that lets a command or query use an attribute's stored rows as a `set`.

    Intersecting the view with a small set, or testing that it contains one, reads only that set's
    rows.
    """

    __slots__ = ("_elements",)
    stands_for = set

    def __contains__(self, item: object) -> bool:
        return self._find(item) is not None

    def __iter__(self) -> Iterator[Any]:
        return self._elements.iterate(KEYS, False, "Set changed size during iteration")

    def copy(self) -> set[Any]:
        return set(self)

    def add(self, item: Any, /) -> None:
        if item not in self:
            self._add(item, None)

    def discard(self, item: Any, /) -> None:
        if (sort_key := self._find(item)) is not None:
            self._elements.delete(sort_key)

    def remove(self, item: Any, /) -> None:
        if (sort_key := self._find(item)) is None:
            raise KeyError(item)
        self._elements.delete(sort_key)

    def pop(self) -> Any:
        for item in self:
            self._elements.delete(self._elements.rows.end(0))
            return item
        raise KeyError("pop from an empty set")

    def update(self, *others: Iterable[Any]) -> None:
        for other in others:
            for item in other:
                self.add(item)

    def difference_update(self, *others: Iterable[Any]) -> None:
        for other in others:
            for item in real(other):
                self.discard(item)

    def intersection_update(self, *others: Iterable[Any]) -> None:
        self.difference_update(self.copy() - self.intersection(*others))

    def symmetric_difference_update(self, other: Iterable[Any], /) -> None:
        for item in set(other):
            (self.discard if item in self else self.add)(item)

    def intersection(self, *others: Iterable[Any]) -> set[Any]:
        if not others:
            return self.copy()
        return {item for item in others[0] if item in self}.intersection(*others[1:])

    def union(self, *others: Iterable[Any]) -> set[Any]:
        return self.copy().union(*others)

    def difference(self, *others: Iterable[Any]) -> set[Any]:
        return self.copy().difference(*others)

    def symmetric_difference(self, other: Iterable[Any], /) -> set[Any]:
        return self.copy().symmetric_difference(other)

    def isdisjoint(self, other: Iterable[Any], /) -> bool:
        return not any(item in self for item in other)

    def issubset(self, other: Iterable[Any], /) -> bool:
        return set(other).issuperset(self)

    def issuperset(self, other: Iterable[Any], /) -> bool:
        return all(item in self for item in other)

    def __ge__(self, other: Any) -> Any:
        return self.issuperset(other) if _is_set(other) else self.copy() >= other

    def __gt__(self, other: Any) -> Any:
        return self >= other and len(self) > len(other)

    def __and__(self, other: Any) -> Any:
        return self.intersection(other) if _is_set(other) else self.copy() & other

    __le__ = on_copy(operator.le)
    __lt__ = on_copy(operator.lt)
    __or__ = on_copy(operator.or_)
    __sub__ = on_copy(operator.sub)
    __xor__ = on_copy(operator.xor)
    __rand__ = reflected(operator.and_, intersection)
    __rsub__ = reflected(operator.sub, intersection)
    __ror__ = reflected(operator.or_)
    __rxor__ = reflected(operator.xor)
    __ior__ = _in_place(update)
    __iand__ = _in_place(intersection_update)
    __isub__ = _in_place(difference_update)
    __ixor__ = _in_place(symmetric_difference_update)
