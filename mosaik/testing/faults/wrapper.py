"""Base classes for a fault wrapper, which sits between a store and its `Engine`.

A wrapper is a storage plugin that is selected by the part of the scheme before a plus sign. For
`slow+lmdb:///…`, the `slow` plugin opens `lmdb:///…` and wraps its engine. The store above it is the
real one, so it reacts to an injected fault as it does to a real one. Like a bad disk, the wrapper
affects every user of the store in this process, until the store is closed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final, Generic, TypeVar

import msgspec

from mosaik.errors import ConfigError
from mosaik.storage import Change, Description, Engine, StorageURL, Store, open_storage
from mosaik.storage.plugin import Plugin
from mosaik.storage.store.fork_safety import close_engine

O = TypeVar("O", bound=msgspec.Struct)  # noqa: E741  # options


class WrappedEngine(Generic[O]):
    """An `Engine` that delegates to another. To inject a fault, override `write`.

    Args:
        inner: The engine to wrap. The wrapper closes it.
        scheme: The wrapper's URL scheme, without the plus sign.
        options: The wrapper's URL options.
        data_dir: The node's data directory, if it has one.

    Attributes:
        url: The store's URL, including the wrapper's scheme.
    """

    def __init__(self, inner: Engine, scheme: str, options: O, data_dir: Path | None) -> None:
        self.inner: Final = inner
        self.scheme: Final = scheme
        self.options: Final = options
        self.data_dir: Final = data_dir
        self.url: Final = f"{scheme}+{inner.describe().url}"

    def write(self, changes: Sequence[Change]) -> None:
        """Commit changes to the inner engine. The creation of a log does not pass through here.

        Raise `StorageFull` to refuse the changes. Any other exception poisons the store.
        """
        self.inner.commit(changes)

    def commit(self, changes: Sequence[Change]) -> None:
        if all(change.drop and self.inner.meta(change.log) is None for change in changes):
            self.inner.commit(changes)
        else:
            self.write(changes)

    def sync(self) -> None:
        self.inner.sync()

    def logs(self) -> list[bytes]:
        return self.inner.logs()

    def meta(self, log: bytes) -> bytes | None:
        return self.inner.meta(log)

    def segments(self, log: bytes, first: int, last: int, limit: int) -> list[tuple[int, bytes]]:
        return self.inner.segments(log, first, last, limit)

    def last_segment(self, log: bytes) -> tuple[int, bytes] | None:
        return self.inner.last_segment(log)

    def describe(self) -> Description:
        return msgspec.structs.replace(self.inner.describe(), url=self.url)

    def close(self) -> None:
        close_engine(self.inner)


class Wrapper(Plugin[O]):
    """The plugin of a fault wrapper.

    Args:
        scheme: The URL prefix before the plus sign. It is also the entry point's name.
        options: A frozen struct of the wrapper's URL options. All other options go to the inner
            store.
        wrap: A subclass of `WrappedEngine`.
    """

    wraps = True

    def __init__(
        self,
        scheme: str,
        options: type[O],
        wrap: Callable[[Engine, str, O, Path | None], WrappedEngine[O]],
    ) -> None:
        super().__init__(scheme, options)
        self._wrap = wrap

    def open(self, url: StorageURL, options: O, *, data_dir: Path | None, peer: bytes) -> Store:
        """Open the store at ``url``, and wrap its engine unless this process has done so already.

        Raises:
            ConfigError: The engine already has this wrapper, with other options.
        """
        with ExitStack() as undo:
            store = undo.enter_context(open_storage(url, peer=peer, data_dir=data_dir))
            with store.shared.exclusive() as engine:
                present = self._find(engine)
                if present is None:
                    store.shared.wrap_engine(self._wrap(engine, self.scheme, options, data_dir))
                elif present.options != options:
                    raise ConfigError(
                        f"{present.url} is open in this process with {present.options}, not "
                        f"{options}. Groups that share a store must use the same options"
                    )
            undo.pop_all()
        return store

    def _find(self, engine: Any) -> WrappedEngine[O] | None:
        while isinstance(engine, WrappedEngine) and engine.scheme != self.scheme:
            engine = engine.inner
        return engine if isinstance(engine, WrappedEngine) else None  # pyright: ignore[reportUnknownVariableType]
