"""Backends whose stores share one server, which the kit kills but cannot trace."""

import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING
from weakref import finalize

from mosaik.errors import ConfigError, StorageUnavailable
from mosaik.testing.servers.container import ContainerServer
from mosaik.testing.servers.server import START_TIMEOUT, DatabaseServer
from mosaik.testing.storage.backend import BackendUnderTest

if TYPE_CHECKING:
    from testcontainers.core.container import DockerContainer


class BackendOnServer(BackendUnderTest):
    """A backend on a `DatabaseServer`, which the kit kills during writes and starts again.

    This verifies kill safety. The host's page cache survives a kill, so power safety stays not
    verified. So does corruption detection, unless a subclass overrides `corrupt`.

    Args:
        url: The URL template, with `{name}` and the placeholders of `DatabaseServer.url`.
        database: The server. It is started at the first use, and closed when this backend is
            garbage-collected or the process exits.

    Attributes:
        database: The server.

    Raises:
        ConfigError: The URL lacks `{port}` or `{name}`.
    """

    def __init__(self, url: str, database: DatabaseServer) -> None:
        if "{port}" not in url or "{name}" not in url:
            raise ConfigError(
                "the kit chooses the server's port and each store's name; write a URL such as "
                "mine://postgres:{password}@{host}:{port}/postgres?name={name}"
            )
        super().__init__(url)
        self.database = database
        finalize(self, database.close)

    def url(self, directory: Path) -> str:
        """Return the URL of the store for a directory."""
        return self.database.url(super().url(directory))

    def kill_server(self) -> bool:
        """Kill the server, start it again, and wait until a store can be opened."""
        self.database.kill()
        self.database.start()
        deadline = time.monotonic() + START_TIMEOUT
        while time.monotonic() < deadline:
            with suppress(StorageUnavailable):
                self.describe()
                break
            time.sleep(0.1)  # Some servers accept connections while they recover.
        return True


class BackendInContainer(BackendOnServer):
    """A `BackendOnServer` whose server is a testcontainers container. It needs the extra `containers`.

    Args:
        url: The URL template, with `{host}`, `{port}` and `{name}`.
        container: A container that has not been started. Its first exposed port is the server's.
    """

    def __init__(self, url: str, container: "DockerContainer") -> None:
        super().__init__(url, ContainerServer(container))
