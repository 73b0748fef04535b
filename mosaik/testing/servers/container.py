"""A database server in a testcontainers container."""

import socket
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, cast

from mosaik._system.ports import unique_port
from mosaik.errors import ConfigError, StorageUnavailable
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
    """A server in a container. It needs the extra `containers` and a Docker engine on this machine.

    Its ports are published on 127.0.0.1 only. Unless you bind a port yourself, no other server gets it
    until this process exits, so a URL reaches this server or none.

    Args:
        container: A container that has not been started. Its first exposed port is the server's.
        is_ready: Takes the host and the port, and returns whether the server answers requests. By
            default, it is enough that the server accepts a connection.

    Raises:
        ConfigError: The container exposes no port, or has been started.
    """

    def __init__(
        self, container: "DockerContainer", is_ready: Callable[[str, int], bool] | None = None
    ) -> None:
        self._container = container
        self._is_ready = is_ready or _keeps_connection
        self._is_closed = False
        #: The published address of each exposed port.
        self._bindings: dict[str, tuple[str, int]] = {}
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
        """Start the container unless it is running, and wait until the server is ready.

        Raises:
            ConfigError: The engine publishes its ports on another machine.
            StorageUnavailable: The server exited, or was not ready within a minute.
        """
        container = self._container
        if not self._exists():
            self._create()
        elif not self._is_running():
            container.get_wrapped_container().start()
        _, self.port = next(iter(self._bindings.values()))
        try:
            wait_until_ready(
                lambda: self._is_ready(self.host, self.port),
                self._is_running,
                lambda: b"".join(container.get_logs()),
            )
        except StorageUnavailable as error:
            engine = container.get_docker_client().host()
            if engine in {"localhost", self.host} or not self._is_running():
                raise
            raise ConfigError(
                f"the container runs, but does not answer at {self.host}:{self.port}. It is published "
                f"on the loopback interface of the Docker engine at {engine}; run the tests on that "
                "machine, and in a container only with --network=host"
            ) from error

    def _create(self) -> None:
        # The nodes keep their URL. Docker would choose another port at each start, and it gives the
        # container's own IP address to the next container while this one is down.
        container = self._container
        if not self._bindings:
            for exposed, published in container.ports.items():
                self._bindings[exposed] = (self.host, published or unique_port())
        # testcontainers has no method for this, but passes `ports` to Docker's library unchanged.
        cast("dict[str, object]", container.ports).update(self._bindings)
        container.start()

    def kill(self) -> None:
        """Kill the container if it is running. Its files and volumes stay.

        The engine may take seconds to deliver the signal. Keep writing until this returns, or the
        server has time to flush what a store did not sync.
        """
        if self._exists() and self._is_running():
            wrapped = self._container.get_wrapped_container()
            wrapped.kill()
            wrapped.wait()

    def close(self) -> None:
        """Remove the container and its volumes."""
        if not self._is_closed:
            self._is_closed = True
            self._container.stop()
