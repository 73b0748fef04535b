"""`HookEngine`: the hooks of a `LogStore`, under the names by which the framework calls them."""

from collections.abc import Sequence
from typing import Final

from mosaik.storage.adapter.log_store import LogStore, backend_of
from mosaik.storage.contract import Description
from mosaik.storage.engine import Change

#: The methods of `ListsFiles`, `Bounded`, `HasSize`, `Rewrites` and `SavesCopy`. Each may have a hook.
_OPTIONAL: Final = ("files", "refresh", "capacity", "size", "rewrite", "discard_saved_copy")


class HookEngine:
    """An `Engine` on a store whose ``backend_open`` has been called."""

    def __init__(self, store: LogStore) -> None:
        self.store: Final = store
        for name in _OPTIONAL:
            if hasattr(backend_of(type(store)), f"backend_{name}"):
                setattr(self, name, getattr(store, f"backend_{name}"))

    @property
    def has_saved_copy(self) -> bool:
        return getattr(self.store, "backend_has_saved_copy", False)

    def sync(self) -> None:
        self.store.backend_sync()

    def logs(self) -> list[bytes]:
        return self.store.backend_logs()

    def meta(self, log: bytes) -> bytes | None:
        return self.store.backend_meta(log)

    def segments(self, log: bytes, first: int, last: int, limit: int) -> list[tuple[int, bytes]]:
        return self.store.backend_segments(log, first, last, limit)

    def last_segment(self, log: bytes) -> tuple[int, bytes] | None:
        return self.store.backend_last_segment(log)

    def commit(self, changes: Sequence[Change]) -> None:
        self.store.backend_commit(changes)

    def describe(self) -> Description:
        return self.store.backend_describe()

    def close(self) -> None:
        self.store.backend_close()
