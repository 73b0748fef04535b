"""The node's side of the control socket.

A slow or hostile client must not stall the node. The server therefore limits the size of a request,
the time to send it, the time to read each frame, and the number of concurrent requests.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, asynccontextmanager, suppress
from pathlib import Path
from typing import Final, Protocol

import msgspec

from mosaik._util.logging import RateLimitedLog
from mosaik._version import __version__
from mosaik.errors import ConfigError, MosaikError
from mosaik.groups.status import GroupReport
from mosaik.operator.protocol import (
    MAX_FRAME,
    MAX_REQUEST,
    ControlFrame,
    ControlRequest,
    NodeReport,
    encode_frame,
)
from mosaik.operator.socket import create_listener, peer_uid, remove_socket
from mosaik.transport.listener import Listener

_logger = logging.getLogger("mosaik.node")
_quiet: Final = RateLimitedLog(_logger)

#: Seconds that a client has to send its request, and to read each frame.
_TIMEOUT: Final = 10.0
#: Maximum number of concurrent requests.
_MAX_CONCURRENT: Final = 4


class InspectableGroup(Protocol):
    """The methods of a group that the control socket needs."""

    async def inspect(self) -> GroupReport: ...

    def stream_backup(self) -> AsyncGenerator[bytes, None]: ...


@asynccontextmanager
async def serve_control_socket(
    data_dir: Path,
    group: InspectableGroup,
    peer: bytes,
    addresses: Callable[[], tuple[str, ...]],
    *,
    allow_group_access: bool = False,
) -> AsyncGenerator[None, None]:
    """Serve the control socket in the data directory while the block runs.

    If the socket cannot be created, log a warning and run the block without it.

    Args:
        data_dir: The node's data directory. This process must hold its lock.
        group: The group to report on and back up.
        peer: The node's peer id.
        addresses: Returns the addresses at which the node can be dialed.
        allow_group_access: Also replace a stale socket that another user owns.

    Raises:
        ConfigError: The socket's path is taken by something other than a socket, or by another
            user's socket.
    """
    try:
        listening = create_listener(data_dir, allow_group_access=allow_group_access)
    except OSError as error:
        # A node must still run on a file system that does not support sockets.
        _logger.warning(
            "cannot create the control socket, so `mosaik node inspect` and `backup` will "
            "not work: %s",
            error,
        )
        yield
        return
    handler = _RequestHandler(group, peer, addresses)
    server = Listener(listening, handler.accept, _log_accept_error)
    try:
        yield
    finally:
        server.close()
        await handler.close()
        with suppress(OSError, ConfigError):  # the socket may have been removed already
            remove_socket(data_dir)


def _log_accept_error(error: OSError) -> None:
    _quiet.warning("cannot accept a control connection: %s", error)


class _RequestHandler:
    """Serves one request per connection."""

    def __init__(
        self, group: InspectableGroup, peer: bytes, addresses: Callable[[], tuple[str, ...]]
    ) -> None:
        self._group = group
        self._peer = peer
        self._addresses = addresses
        self._tasks: set[asyncio.Task[None]] = set()

    def accept(self, connection: socket.socket) -> None:
        """Start serving a new connection."""
        task = asyncio.create_task(self._serve(connection), name="mosaik operator")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _serve(self, connection: socket.socket) -> None:
        reader, writer = await asyncio.open_unix_connection(sock=connection, limit=MAX_REQUEST)
        await self.handle(reader, writer)

    async def handle(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one request and close the connection."""
        try:
            await self._dispatch(reader, writer)
        except TimeoutError:
            _logger.info("closed a control connection: the client timed out")
        except ConnectionError as error:
            _logger.info("lost a control connection: %s", error)
        finally:
            writer.close()

    async def close(self) -> None:
        """Cancel the requests in progress."""
        await asyncio.sleep(0)  # let new tasks start, or they would never close their sockets
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _dispatch(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # Read the request before rejecting it. Closing a socket with unread data resets the
        # connection, and the client would not receive the error.
        try:
            async with asyncio.timeout(_TIMEOUT):
                line = await reader.readline()
            request = msgspec.json.decode(line, type=ControlRequest)
        except (ValueError, msgspec.MsgspecError) as error:
            return await _send_error(writer, f"invalid control request: {error}")
        uid = peer_uid(writer.get_extra_info("socket"))
        if uid not in {os.geteuid(), 0}:
            return await _send_error(
                writer, f"permission denied: user {uid} may not control this node"
            )
        if len(self._tasks) > _MAX_CONCURRENT:
            return await _send_error(
                writer, "the node is serving too many control requests; retry shortly"
            )
        try:
            if request.op == "inspect":
                await self._inspect(writer)
            else:
                await self._backup(writer)
        except MosaikError as error:
            await _send_error(writer, str(error))

    async def _inspect(self, writer: asyncio.StreamWriter) -> None:
        report = NodeReport(
            peer=self._peer.hex(),
            pid=os.getpid(),
            version=__version__,
            addresses=self._addresses(),
            group=await self._group.inspect(),
        )
        await _send(writer, ControlFrame.VALUE, msgspec.json.encode(report))
        await _send(writer, ControlFrame.END)

    async def _backup(self, writer: asyncio.StreamWriter) -> None:
        await _send(writer, ControlFrame.VALUE, msgspec.json.encode(self._peer.hex()))
        async with aclosing(self._group.stream_backup()) as chunks:
            async for chunk in chunks:
                for start in range(0, len(chunk), MAX_FRAME):
                    await _send(writer, ControlFrame.DATA, chunk[start : start + MAX_FRAME])
        await _send(writer, ControlFrame.END)


async def _send(writer: asyncio.StreamWriter, kind: ControlFrame, body: bytes = b"") -> None:
    """Send a frame, and wait until the client has read most of the buffered data.

    Raises:
        TimeoutError: The client reads too slowly.
    """
    writer.write(encode_frame(kind, body))
    async with asyncio.timeout(_TIMEOUT):
        await writer.drain()


async def _send_error(writer: asyncio.StreamWriter, message: str) -> None:
    await _send(writer, ControlFrame.ERROR, message.encode())
