"""The HTTP server behind ``Network(monitoring=...)``.

Theory of operation
-------------------
The port is not authenticated, so no request may cost the node much. The server has a thread and an event
loop of its own, and uvicorn parses the requests. This module adds the limits that uvicorn lacks:

* **CPU.** A busy thread slows the node down through the interpreter lock. So the thread pauses after each
  iteration of its loop, in proportion to the CPU time that the iteration took.
* **Connections.** At the limit, a new connection replaces the one that has gone longest without a response.
  Idle connections therefore cannot lock out a health probe. In a rush, the `Listener` first waits for room.
* **Time and size.** A connection is dropped if it completes no request in time, or sends too much.

`uvicorn.Server` is not used. It has no hook for these limits, and forked children would keep its sockets.
"""

import asyncio
import logging
import socket
import threading
import time
from collections.abc import Collection
from concurrent.futures import Future
from functools import partial
from typing import Final, Self

import uvicorn
from starlette.datastructures import Headers
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Receive, Scope, Send
from uvicorn.protocols.http.h11_impl import H11Protocol
from uvicorn.server import ServerState

from mosaik._util.logging import RateLimitedLog, get_logger
from mosaik._util.loops import run_to_completion
from mosaik._util.pacing import PacedSelector
from mosaik.monitoring.hosts import is_allowed_host
from mosaik.transport.address import HostPort
from mosaik.transport.listener import Listener, listening_socket

log = get_logger("mosaik.monitoring")
#: Replaces uvicorn's logger, which belongs to the application. uvicorn warns about each malformed request,
#: which would let any host fill the node's log.
_http_log = get_logger("mosaik.monitoring.http")
_http_log.addFilter(lambda record: record.levelno >= logging.ERROR)

#: Limit: Open connections
#: Value: {MAX_CONNECTIONS}
#: Beyond it: A new connection waits briefly for room. Then the connection that has waited longest is
#:     closed.
MAX_CONNECTIONS: Final = 64
#: The most bytes that a connection may send between two responses.
#: Limit: The size of a request
#: Value: {MAX_REQUEST_BYTES:size}
#: Beyond it: The connection is closed.
MAX_REQUEST_BYTES: Final = 32 * 1024
#: Seconds in which a connection must read the previous response and complete its next request.
#: Limit: The time for a request
#: Value: {REQUEST_TIMEOUT} s
#: Beyond it: The connection is closed.
REQUEST_TIMEOUT: Final = 15.0


class MonitoringServer:
    """Serves an ASGI application at ``address``, on a thread of its own. Create it with `start`."""

    def __init__(self, app: ASGIApp, listening: socket.socket, address: str) -> None:
        self.address: Final = address
        self._config = _Config(
            app, http="h11", ws="none", lifespan="off", proxy_headers=False, interface="asgi3"
        )
        self._listening = listening
        self._state = ServerState()
        #: The open connections. The one that has gone longest without a response is first.
        self._connections: dict[_Connection, None] = {}
        self._stop: Future[None] = Future()
        self._stopped: Future[None] = Future()
        self._log = RateLimitedLog(log, interval=60.0)

    @classmethod
    async def start(cls, app: ASGIApp, address: HostPort, hosts: Collection[str] = ()) -> Self:
        """Listen on an address and start the server's thread. See `is_allowed_host` for ``hosts``."""
        listening = await listening_socket(
            address, "--monitoring, monitoring= or [monitoring] listen"
        )
        app = partial(_require_host, app, [address.host, *hosts])
        server = cls(app, listening, str(HostPort(address.host, listening.getsockname()[1])))
        threading.Thread(target=server._run, name="mosaik monitoring", daemon=True).start()
        log.info("the monitoring endpoint is at http://%s/", server.address)
        return server

    async def close(self) -> None:
        """Drop all connections, and wait until the port is free."""
        self._stop.set_result(None)
        await run_to_completion(asyncio.wrap_future(self._stopped))

    def _run(self) -> None:
        try:
            new_loop = partial(asyncio.SelectorEventLoop, PacedSelector())
            with self._listening, asyncio.Runner(loop_factory=new_loop) as runner:
                runner.run(self._serve())
        finally:
            self._stopped.set_result(None)

    async def _serve(self) -> None:
        loop = asyncio.get_running_loop()

        async def connect(accepted: socket.socket, connection: _Connection) -> None:
            try:
                await loop.connect_accepted_socket(lambda: connection, accepted)
            except OSError:  # The client has already reset the connection.
                connection.drop()
                accepted.close()

        async with asyncio.TaskGroup() as connecting:

            def accept(accepted: socket.socket) -> None:
                if len(self._connections) >= MAX_CONNECTIONS:
                    next(iter(self._connections)).drop()
                connection = _Connection(self._config, self._state, self._connections)
                connecting.create_task(connect(accepted, connection))

            listener = Listener(self._listening, accept, self._on_accept_error, self._next_victim)
            await asyncio.wrap_future(self._stop)
            listener.close()
        for connection in list(self._connections):
            connection.drop()

    def _next_victim(self) -> float | None:
        is_full = len(self._connections) >= MAX_CONNECTIONS
        return next(iter(self._connections)).unanswered_since if is_full else None

    def _on_accept_error(self, error: OSError) -> None:
        self._log.warning("the monitoring endpoint cannot accept a connection: %s", error)


async def _require_host(
    app: ASGIApp, hosts: Collection[str], scope: Scope, receive: Receive, send: Send
) -> None:
    """Pass a request to the application, or answer 403 if its Host header is not an allowed name.

    This stops a web page that has pointed its own domain at this address (DNS rebinding).
    """
    if not is_allowed_host(Headers(scope=scope).get("host", "localhost"), hosts):
        refusal = "use an IP address as the Host, or add the name to [monitoring] allowed_hosts\n"
        app = PlainTextResponse(refusal, 403)
    await app(scope, receive, send)


class _Config(uvicorn.Config):
    def configure_logging(self) -> None:
        """Leave logging as the application has configured it."""


class _Connection(H11Protocol):
    """uvicorn's HTTP/1.1 connection, which is dropped if a request is too slow or too large.

    It also lists itself in ``connections``, so that the server can limit the number of connections.
    """

    def __init__(
        self, config: uvicorn.Config, state: ServerState, connections: dict[_Connection, None]
    ) -> None:
        super().__init__(config, state, {})
        self.logger = _http_log
        self.access_log = False
        self._open = connections
        self._received = 0
        self._timer: asyncio.TimerHandle | None = None
        self._is_connected = False
        #: When it was accepted, until its first response.
        self.unanswered_since: float | None = time.monotonic()
        self._renew_limits()

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]  # as in uvicorn
        super().connection_made(transport)
        self._is_connected = True
        if self not in self._open:
            transport.abort()

    def data_received(self, data: bytes) -> None:
        self._received += len(data)
        if self._received > MAX_REQUEST_BYTES:
            self.drop()
        else:
            super().data_received(data)

    def on_response_complete(self) -> None:
        self.unanswered_since = None
        if self in self._open:
            self._renew_limits()
        super().on_response_complete()

    def connection_lost(self, exc: Exception | None) -> None:
        self._unregister()
        super().connection_lost(exc)

    def drop(self) -> None:
        """Close the connection without waiting for the client to read."""
        self._unregister()
        if self._is_connected:
            self.transport.abort()

    def _renew_limits(self) -> None:
        self._unregister()
        self._open[self] = None
        self._received = 0
        self._timer = self.loop.call_later(REQUEST_TIMEOUT, self.drop)

    def _unregister(self) -> None:
        self._open.pop(self, None)
        if self._timer is not None:
            self._timer.cancel()
