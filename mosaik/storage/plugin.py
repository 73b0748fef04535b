"""Plugins: how a backend is registered under a URL scheme.

A package adds a backend with an entry point in the group ``mosaik.storage``. The entry point's name
is the scheme, and its value is an `EnginePlugin` or a `Storage` class:

```toml
[project.entry-points."mosaik.storage"]
mything = "my_package.storage:plugin"
```

For an `Engine`, `EnginePlugin` builds that object from the function that opens the engine:

```python
plugin = EnginePlugin("mything", MyOptions, open_engine, drivers=("mydriver",))
```

The plugin's module must be importable without the database driver, so import the driver inside
``open_engine``. ``mosaik storage list`` can then show a backend whose driver is missing, and how to
install it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final, Generic, Protocol, TypeVar, runtime_checkable

import msgspec

from mosaik.storage.contract import Capability
from mosaik.storage.engine import Engine, Layout, Location, Probe
from mosaik.storage.store.open import (
    examine_store,
    measure_store,
    open_store,
    probe_store,
    read_store_owner,
)
from mosaik.storage.store.pool import Store
from mosaik.storage.url import StorageURL

#: The version of the plugin interface. A plugin states the version that it was written for.
API_VERSION: Final = 1
#: The entry-point group in which backends are registered.
ENTRY_POINTS: Final = "mosaik.storage"

O = TypeVar("O", bound=msgspec.Struct)  # noqa: E741  # options


@runtime_checkable
class Plugin(Protocol[O]):
    """What an entry point registers: an `EnginePlugin`, a `Storage` class or a fault wrapper."""

    @property
    def scheme(self) -> str:
        """The URL scheme. It must equal the entry point's name."""
        ...

    @property
    def options(self) -> type[O]:
        """A frozen msgspec struct with the names, types and defaults of the URL's query options."""
        ...

    @property
    def capabilities(self) -> frozenset[Capability]:
        """The guarantees that the backend declares with its default options."""
        ...

    @property
    def drivers(self) -> Sequence[str]:
        """The names of the modules that the backend needs."""
        ...

    @property
    def install(self) -> str:
        """The shell command that installs the drivers, or an empty string if there are none."""
        ...

    @property
    def api_version(self) -> int:
        """The `API_VERSION` that the plugin was written for."""
        ...

    def open(self, url: StorageURL, options: O, *, data_dir: Path | None, peer: bytes) -> Store:
        """Open the store, and create it if it does not exist.

        Args:
            url: The store's URL. If it has only a scheme, the store belongs in ``data_dir``.
            options: The URL's query options, validated.
            data_dir: The node's data directory, if it has one.
            peer: The node's id, 32 bytes.
        """
        ...


class EnginePlugin(Generic[O]):
    """A `Plugin` for an `Engine`. The framework adds locking, the watermark and all validation.

    Args:
        scheme: The URL scheme. It is also the store's name within a data directory.
        options: The frozen msgspec struct of URL options.
        connect: Opens the engine at a location with these options. It raises ``ImportError`` if the
            driver is missing, and `StorageUnavailable` if the database cannot be opened.
        layout: Whether ``Location.path`` is a directory, a file or None.
        capabilities: The guarantees that the backend declares with its default options.
        drivers: The names of the modules that the backend needs.
        install: The shell command that installs them.
        suffix: The suffix of the store's name within a data directory, such as ``.db``.
        files: Glob patterns for the engine's own files in the store's directory. They tell an
            empty store from a used one. The default matches every file.
        inspect: Checks a closed store's files without the engine, and raises `CorruptEntry` if they
            are corrupt. Provide it if corrupt files can make the engine crash the process.
    """

    def __init__(
        self,
        scheme: str,
        options: type[O],
        connect: Callable[[Location, O], Engine],
        *,
        layout: Layout = Layout.DIRECTORY,
        capabilities: frozenset[Capability] = frozenset(),
        drivers: Sequence[str] = (),
        install: str = "",
        suffix: str = "",
        files: Sequence[str] = ("*",),
        inspect: Callable[[Location], None] | None = None,
    ) -> None:
        self.scheme: Final = scheme
        self.options: Final = options
        self.connect: Final = connect
        self.layout: Final = layout
        self.capabilities: Final = capabilities
        self.drivers: Final = tuple(drivers)
        self.install: Final = install
        self.suffix: Final = suffix
        self.files: Final = tuple(files)
        self.inspect: Final = inspect
        self.api_version: Final = API_VERSION

    def open(self, url: StorageURL, options: O, *, data_dir: Path | None, peer: bytes) -> Store:
        """Open the store, or share it if this process has it open already. See `Plugin.open`.

        Raises:
            ConfigError: There is neither a path nor a data directory, or this process has the store
                open with other options.
            StorageLocked: Another process has the store open.
            StorageUnavailable: Permission is denied, or the engine cannot be opened.
            StorageMismatch: The store belongs to another node.
        """
        return open_store(self, url, options, data_dir=data_dir, peer=peer)

    def probe(
        self, url: StorageURL, options: O, *, data_dir: Path | None, peer: bytes
    ) -> Probe | None:
        """Find out whether the store exists, without creating anything.

        Returns:
            The result, or None if only opening the store can tell.

        Raises:
            StorageUnavailable: The store's location cannot be read.
        """
        del options, peer
        return probe_store(self, url, data_dir=data_dir)

    def examine(self, url: StorageURL, *, data_dir: Path | None) -> None:
        """Run the ``inspect`` check on a closed store. Does nothing if there is no check or no store.

        Raises:
            CorruptEntry: The engine's own structures are corrupt.
            StorageLocked: The store is open.
        """
        examine_store(self, url, data_dir=data_dir)

    def owner(self, url: StorageURL, options: O, *, data_dir: Path | None) -> bytes:
        """Return the id of the node that a closed store belongs to. Does not create the store.

        Raises:
            StorageUnavailable: There is no store.
            StorageLocked: The store is open.
            CorruptEntry: The store's own record is missing or corrupt.
        """
        return read_store_owner(self, url, options, data_dir=data_dir)

    def size(self, url: StorageURL, *, data_dir: Path | None) -> int:
        """Return the disk space that the store's files use, in bytes. It is 0 if there are none."""
        return measure_store(self, url, data_dir=data_dir)

    def watermark_path(self, url: StorageURL, data_dir: Path | None) -> Path | None:
        """Return the local path of a remote store's watermark, or None to keep no watermark.

        The plugin of a `Fenced` engine overrides this.
        """
        del url, data_dir
        return None

    def address(self, url: StorageURL) -> str:
        """Return a string that is equal for all URLs of one store with `Layout.NO_FILES`.

        Groups in one process share a store if their URLs have the same address.
        """
        return url.text()

    def __repr__(self) -> str:
        return f"EnginePlugin({self.scheme!r})"


#: A plugin with any type of options.
AnyPlugin = Plugin[Any]
