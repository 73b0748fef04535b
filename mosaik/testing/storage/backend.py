"""The description of the backend that the conformance kit tests."""

import tempfile
from collections.abc import Sequence
from contextlib import closing
from hashlib import blake2s
from pathlib import Path
from typing import Any, Self

from mosaik._system.ports import free_ports
from mosaik._system.processes import Signals
from mosaik._util.urls import mask_url
from mosaik.errors import ConfigError
from mosaik.storage import AsyncStorage, Description, Storage, Store
from mosaik.storage.adapter.plugin import class_url
from mosaik.testing.storage.hangs import ending_hangs
from mosaik.testing.storage.worker.launcher import Launcher, Place

#: The peer id with which the kit opens stores.
PEER = b"k" * 32


class BackendUnderTest:
    """A storage backend for the conformance kit to test, given as a URL template.

    For a store in local files, `BackendUnderTest("mine://{dir}/store")` is enough. For a store on a
    server, give the `server` command, or use `BackendOnServer` or `BackendInContainer`. For a server
    that you run yourself, subclass this and override `corrupt`, `kill_server` and `remove`.

    The `server` command must be the server itself, and stop on SIGTERM. To prepare its directory first, use a
    script that ends with `exec`. `{dir}` is also its working directory. The kit starts the server hundreds of
    times, waits up to 45 seconds each time, and copies up to 128 MiB of its files. Use `BackendOnServer` if
    your server is slower or larger, or if its processes leave their process group as PostgreSQL's do.

    The kit identifies each store by a directory. The same directory always gives the same URL.

    Args:
        url: The URL template. `{dir}` is replaced with the absolute path of an existing, initially
            empty directory. `{name}` is replaced with an identifier that is unique on the store's
            server. With `server`, `{port}` is replaced with the server's port.
        server: A command line that runs the database server in the foreground, listening on
            `127.0.0.1:{port}` and keeping its files in `{dir}`, which starts empty. The kit runs one
            server per store, traces it, kills it, and simulates power failures of its disk.

    Attributes:
        template: The URL template.
        server: The server's command line, or an empty string.
        encryption_key_file: Set it to the absolute path of a key to test encrypted stores. The kit
            reads no configuration.

    Raises:
        ConfigError: There is a `server`, but it or the URL lacks `{port}`.
    """

    encryption_key_file: str | None = None

    def __init__(self, url: str, *, server: str = "") -> None:
        if server and not ("{port}" in url and "{port}" in server):
            raise ConfigError(
                "the kit chooses the server's port; write {port} in both the URL and the command"
            )
        self.template = url
        self.server = server
        self._ports: dict[Path, int] = {}
        self._launcher = Launcher()

    @classmethod
    def for_class(cls, store: type[Storage[Any] | AsyncStorage[Any]]) -> Self:
        """Return the backend for a `Storage` class whose constructor takes the path of the store.

        The kit's worker processes import the class, so it must be defined at the top level of a
        module.
        """
        return cls(class_url(f"{store.__module__}:{store.__qualname__}", "{dir}/store"))

    def url(self, directory: Path) -> str:
        """Return the URL of the store for a directory."""
        # On a server of its own, a store keeps its name when its files are moved.
        name = "" if self.server else blake2s(str(directory).encode(), digest_size=10).hexdigest()
        text = self.template.replace("{dir}", str(directory)).replace("{name}", f"kit{name}")
        if self.server:
            text = text.replace("{port}", str(self._port(directory)))
        return text

    def _port(self, directory: Path) -> int:
        if directory not in self._ports:
            self._ports[directory] = free_ports(1)[0]
        return self._ports[directory]

    def place(self, directory: Path) -> Place:
        """Return the URL, server command and key file with which a process opens a directory's store."""
        url = self.url(directory)
        port = self._ports.get(directory, 0)
        return Place(url, str(directory), self.server, port, self.encryption_key_file or "")

    @property
    def redacted_template(self) -> str:
        """The URL template with its secrets masked."""
        return mask_url(self.template)

    def open(self, directory: Path, *, peer: bytes = PEER, wait_for_lock: bool = False) -> Store:
        """Open the store for a directory, creating it if necessary.

        Args:
            directory: The directory that identifies the store.
            peer: The id of the node that opens it.
            wait_for_lock: Give a server 5 seconds to free the lock of the previous client.
        """
        return self._launcher.open(self.place(directory), peer, wait_for_lock=wait_for_lock)

    def stop_servers(self) -> None:
        """Shut down the servers that `open` has started. Close their stores first."""
        self._launcher.stop()

    def describe(self) -> Description:
        """Open a temporary store and return its description, which lists the claimed capabilities."""
        with tempfile.TemporaryDirectory(prefix="mosaik-kit-") as scratch:
            directory = Path(scratch).resolve()
            try:
                with ending_hangs(), closing(self.open(directory)) as store:
                    return store.describe()
            finally:
                self.remove(directory)

    def files(self, directory: Path) -> Sequence[Path]:
        """Return the files in a store's directory. A store on a server that the kit does not run has none."""
        return sorted(path for path in directory.rglob("*") if path.is_file())

    def corrupt(self, directory: Path, seed: int) -> str | None:
        """Corrupt one entry of a closed store on a server. Override this to enable rule CORR-04.

        Args:
            directory: The directory that identifies the store.
            seed: A seed for choosing what to corrupt.

        Returns:
            A description of what was corrupted, or None (the default) if this is not supported.
        """
        del directory, seed
        return None

    def kill_server(self) -> bool:
        """Kill the server abruptly and restart it. Override this to enable rule KILL-04.

        Returns:
            True once the server is back, or False (the default) if this is not supported. In that
            case a store on a server cannot be verified as kill-safe.
        """
        return False

    def remove(self, directory: Path) -> None:
        """Delete any data that the store for a directory keeps outside that directory.

        By default, this only kills the store's server, if the kit runs one.
        """
        self._launcher.stop(str(directory), Signals.SIGKILL)
        self._ports.pop(directory, None)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.redacted_template!r})"
