"""`IndexView`: an index as a command sees it."""

from collections.abc import Callable, Iterator
from typing import Any, NoReturn

from mosaik.errors import ConfigError
from mosaik.machines.machine.views.elements import ITEMS, Elements
from mosaik.machines.machine.views.mappings import TableView
from mosaik.state_machine.values.keys import END, TIMES


def write_refusal(where: str) -> ConfigError:
    """Return the error for code that modifies or assigns an index."""
    return ConfigError(f"{where} is an index, which mosaik maintains; change the records instead")


class IndexView(TableView):
    """A read-only `Table` view of an index. It calls `refresh` before each lookup and each loop.

    A loop sees the entries as they were at its start. Otherwise it could visit a record twice, if the loop's
    body changes an indexed field.
    """

    __slots__ = ("_refresh",)

    def __init__(self, _elements: Elements, refresh: Callable[[], None]) -> None:
        self._refresh = refresh

    def __len__(self) -> int:
        self._refresh()
        return super().__len__()

    def _find(self, key: Any) -> Any:
        self._refresh()
        return super()._find(key)

    def _iterate(self, what: int, reverse: bool) -> Iterator[Any]:
        self._refresh()
        return self._elements.frozen().iterate(what, reverse, "")

    def range(self, **conditions: Any) -> Iterator[tuple[Any, Any]]:
        self._refresh()
        return super().range(**conditions)

    def count(self, **conditions: Any) -> int:
        self._refresh()
        return super().count(**conditions)

    def _incomparable(self, before: bytes, kind: str) -> list[tuple[str, bytes]]:
        """Return the keys that cannot be compared with a range's bound, but only if the bound is a time.

        The keys of an index always have their declared type. So only naive and aware datetimes can be mixed.
        """
        return super()._incomparable(before, kind) if kind in TIMES else []

    def _between(
        self, low: bytes, high: bytes, reverse: bool, limit: int | None
    ) -> Iterator[tuple[Any, Any]]:
        # The limit becomes a bound, so that one page of a large index needs only a small copy.
        if limit is not None and (beyond := self._sort_key_at(low, high, limit, reverse)):
            low, high = (beyond + END, high) if reverse else (low, beyond)
        return self._elements.frozen(low, high).iterate(ITEMS, reverse, "", low, high)

    def _refuse(self, *_arguments: Any, **_named: Any) -> NoReturn:
        raise write_refusal(self._elements.where)

    __setitem__ = __delitem__ = setdefault = pop = popitem = clear = delete_range = _refuse
