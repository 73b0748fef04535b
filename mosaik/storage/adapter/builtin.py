"""`LogStore`: the base class with which the built-in store classes implement `Storage`.

Theory of operation
-------------------
mosaik normally bypasses these methods and opens an instance through its URL (`is_native`). They
run only if an application wraps an instance, overrides a method in a subclass, or calls them
itself. They keep the caller's opaque entries and state record in the backend's engine, under
reserved log keys. That differs from the layout that the URL produces, so each way of opening
refuses a store that the other one wrote.
"""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from importlib import import_module
from pathlib import Path
from typing import Any, ClassVar, Final, TypeGuard

from mosaik._util.descriptors import track_files
from mosaik._util.fs import make_directory
from mosaik.errors import StorageClosed, StorageMismatch
from mosaik.storage.adapter.engine import WINDOW
from mosaik.storage.engine import Change, Engine, Location
from mosaik.storage.plugin import EnginePlugin, require_driver
from mosaik.storage.protocol import METHODS, Batch
from mosaik.storage.store.fork_safety import store_file_matcher
from mosaik.storage.store.format.metadata import STORE_KEY
from mosaik.storage.store.open import SidecarFiles, StoreLock
from mosaik.storage.url import StorageURL, read_options

_PREFIX: Final = b"mosaik.storage.Storage\0\0"
_STATE_KEY: Final = _PREFIX + b"\xff" * 8
_ALL: Final = 1 << 62


class LogStore:
    """An implementation of `Storage` on an `Engine`. ``url`` names the same store."""

    durable: bool = True
    #: The backend's module and the name of its plugin there. Imported on first use.
    _plugin: ClassVar[tuple[str, str]]

    def __init__(self, url: StorageURL) -> None:
        self.url: Final = url
        self._engine: Engine | None = None
        self._resources = ExitStack()

    @property
    def path(self) -> Path | None:
        """The store's file or directory; None for memory."""
        return self.url.file_path()

    @property
    def plugin(self) -> EnginePlugin[Any]:
        """The backend that opens `url`."""
        module, name = self._plugin
        plugin: EnginePlugin[Any] = getattr(import_module(module), name)
        return plugin

    @property
    def options(self) -> Any:
        """The options in `url`, as the backend's struct."""
        return read_options(self.url, self.plugin.options)

    def open(self) -> None:
        """See `Storage.open`.

        Raises:
            StorageMismatch: The store was written through its URL.
            StorageLocked, StorageUnavailable: As for `open_storage`.
        """
        with ExitStack() as resources:
            engine = self._connect(resources)
            engine.sync()
            if engine.meta(STORE_KEY) is not None:
                raise StorageMismatch(
                    f"this store was written through its URL or a plain {self.plugin.scheme} store class. "
                    "A wrapper or a subclass uses another layout; give it a new path and move the log "
                    "with `mosaik log copy`",
                    url=self.url.text(),
                )
            self._engine, self._resources = engine, resources.pop_all()

    def state(self) -> bytes | None:
        return self._require_open().meta(_STATE_KEY)

    def read(self, first: int, last: int) -> list[tuple[int, bytes]]:
        engine = self._require_open()
        return [
            (index, data)
            for key, start, end in _windows(first, last)
            for index, data in engine.segments(key, start, end, _ALL)
            if start <= index <= end
        ]

    def write(self, batch: Batch) -> None:
        deletions = [
            self._deletion(*window, batch.delete)
            for first, last in batch.delete
            for window in _windows(first, last)
        ]
        segments: dict[bytes, list[tuple[int, bytes]]] = {}
        for index, data in batch.entries:
            segments.setdefault(_key(index // WINDOW), []).append((index, data))
        puts = [Change(log=key, segments=each) for key, each in segments.items()]
        self._require_open().commit([*deletions, *puts, Change(log=_STATE_KEY, meta=batch.state)])

    def close(self) -> None:
        self._engine = None
        self._resources.close()

    def _connect(self, resources: ExitStack) -> Engine:
        plugin, path = self.plugin, self.path
        assert path is not None, "the in-memory store overrides this"
        lock = SidecarFiles.of(path, plugin.layout).lock
        make_directory(lock.parent)
        resources.callback(StoreLock(lock).release)
        resources.callback(track_files(store_file_matcher(path, plugin.files)))
        with require_driver(plugin, self.url.text()):
            engine = plugin.connect(Location(url=self.url, path=path), self.options)
        resources.callback(engine.close)
        return engine

    def _require_open(self) -> Engine:
        if self._engine is None:
            raise StorageClosed("the store is not open; call open() first", url=self.url.text())
        return self._engine

    def _deletion(
        self, key: bytes, first: int, last: int, deleted: Sequence[tuple[int, int]]
    ) -> Change:
        """Return the change that deletes a range of one engine log.

        An engine can delete only a prefix or a suffix, so the entries after a range in the middle
        are written again.
        """
        engine = self._require_open()
        if all(index >= first for index, _ in engine.segments(key, 0, 0, 1)):
            return Change(log=key, delete_below=last + 1)
        rest = [
            (index, data)
            for index, data in engine.segments(key, last, last | (WINDOW - 1), _ALL)
            if index > last and not any(start <= index <= end for start, end in deleted)
        ]
        return Change(log=key, delete_from=first, segments=rest)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.url}>"


def is_native(store: object) -> TypeGuard[LogStore]:
    """Return True for a built-in store in which no method is overridden. Its URL opens it."""
    return isinstance(store, LogStore) and all(
        getattr(getattr(store, name), "__func__", None) is getattr(LogStore, name)
        for name in METHODS
    )


def _key(window: int) -> bytes:
    return _PREFIX + window.to_bytes(8, "big")


def _windows(first: int, last: int) -> Iterator[tuple[bytes, int, int]]:
    """Split a range by engine log. With one log per window, mosaik deletes only prefixes and suffixes."""
    for window in range(first // WINDOW, last // WINDOW + 1):
        yield _key(window), max(first, window * WINDOW), min(last, (window + 1) * WINDOW - 1)
