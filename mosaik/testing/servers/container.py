"""A database server in a testcontainers container."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from mosaik._system.ports import free_ports
from mosaik.errors import ConfigError
from mosaik.testing.servers.server import DatabaseServer, wait_until_ready

if TYPE_CHECKING:
    from testcontainers.core.container import DockerContainer


def _keeps_connection(host: str, port: int) -> bool:
    # Docker's proxy accepts a connection even if nothing listens behind it, and then closes it.
    with suppress(OSError), socket.create_connection((host, port), timeout=0.25) as probe:
        try:
            return bool(probe.recv(1))
        except TimeoutError:
            return True
    return False


class ContainerServer(DatabaseServer):
    """A server in a container. It needs the extra `containers` and a Docker engine.

    Args:
        container: A container that has not been started. Its first exposed port is the server's.
        is_ready: Takes the host and the port, and returns whether the server answers requests. By
            default, it is enough that the server accepts a connection.

    Raises:
        ConfigError: The container exposes no port, or has been started.
    """

    def __init__(
        self, container: DockerContainer, is_ready: Callable[[str, int], bool] | None = None
    ) -> None:
        self._container = container
        self._is_ready = is_ready or _keeps_connection
        self._is_closed = False
        if not container.ports:
            raise ConfigError("the container exposes no port; call with_exposed_ports(PORT)")
        if self._exists():
            raise ConfigError(
                "the container has been started, so a restart could change its port; pass it "
                "without calling start() or entering it"
            )

    def _exists(self) -> bool:
        from testcontainers.core.exceptions import ContainerStartException

        with suppress(ContainerStartException):
            return bool(self._container.get_container_id())
        return False

    def _is_running(self) -> bool:
        wrapped = self._container.get_wrapped_container()
        wrapped.reload()
        return wrapped.status == "running"

    def start(self) -> None:
        """Start the container unless it is running, and wait until the server is ready."""
        container = self._container
        exposed, published = next(iter(container.ports.items()))
        if not self._exists():
            # Docker would choose another port at each start, and the nodes keep their URL.
            container.with_bind_ports(exposed, published or free_ports(1)[0]).start()
        elif not self._is_running():
            container.get_wrapped_container().start()
        self.host = container.get_container_host_ip()
        self.port = container.get_exposed_port(int(exposed.partition("/")[0]))
        wait_until_ready(
            lambda: self._is_ready(self.host, self.port),
            self._is_running,
            lambda: b"".join(container.get_logs()),
        )

    def kill(self) -> None:
        """Kill the container if it is running. Its files and volumes stay."""
        if self._exists() and self._is_running():
            wrapped = self._container.get_wrapped_container()
            wrapped.kill()
            wrapped.wait()

    def close(self) -> None:
        """Remove the container and its volumes."""
        if not self._is_closed:
            self._is_closed = True
            self._container.stop()
