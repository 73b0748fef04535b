"""The interface of a database server that a test kills."""

import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Final, Self

from mosaik.errors import StorageUnavailable

#: Seconds for a server to start and recover, and between two checks.
START_TIMEOUT: Final = 60.0
_POLL_INTERVAL: Final = 0.05


class DatabaseServer(ABC):
    """A temporary database server, which keeps its address and its data across a kill.

    `with` starts it and closes it. The methods block, so in an asynchronous test, call them through
    `asyncio.to_thread`.

    Attributes:
        host: The host at which the server can be reached, once it has been started.
        port: The server's port, or 0 before the first start.
        password: The password that was generated for the server, if any.
    """

    host: str = "127.0.0.1"
    port: int = 0
    password: str = ""

    @abstractmethod
    def start(self) -> None:
        """Start the server unless it is running, and wait until it is ready.

        Raises:
            ConfigError: This machine cannot run the server.
            StorageUnavailable: The server exited, or was not ready within a minute.
        """

    @abstractmethod
    def kill(self) -> None:
        """End all of the server's processes with SIGKILL, if it is running, and wait until they are gone."""

    @abstractmethod
    def close(self) -> None:
        """End the server and delete its data."""

    def url(self, template: str) -> str:
        """Replace `{host}`, `{port}` and `{password}` in a URL. Start the server if it has never run."""
        if not self.port:
            self.start()
        for name in ("host", "port", "password"):
            template = template.replace(f"{{{name}}}", str(getattr(self, name)))
        return template

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def wait_until_ready(
    is_ready: Callable[[], bool], is_running: Callable[[], bool], output: Callable[[], bytes]
) -> None:
    """Raise `StorageUnavailable`, with the end of the server's output, unless it becomes ready."""
    deadline = time.monotonic() + START_TIMEOUT
    while not is_ready():
        if not is_running() or time.monotonic() > deadline:
            end = output()[-600:].decode(errors="replace").strip()
            raise StorageUnavailable(
                f"the server did not become ready; its output ends with {end!r}"
            )
        time.sleep(_POLL_INTERVAL)  # Nothing signals that a server has recovered.
