"""The operator's side of the control socket."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final, TypeVar

import msgspec

from mosaik.errors import DialError, StorageUnavailable
from mosaik.operator.protocol import (
    FRAME_HEADER,
    MAX_FRAME,
    ControlFrame,
    ControlRequest,
    NodeReport,
)
from mosaik.operator.socket import connect_socket
from mosaik.storage.backup_location import save_backup

T = TypeVar("T")
_Frames = AsyncIterator[tuple[ControlFrame, bytes]]

#: Seconds to wait for each frame.
_TIMEOUT: Final = 30.0


async def inspect_node(data_dir: Path) -> NodeReport:
    """Return the status of the node that runs in a data directory.

    Raises:
        DialError: No node runs there, or its response is incomplete or invalid.
        StorageUnavailable: The node responded with an error.
    """
    async with _request(data_dir, ControlRequest("inspect")) as frames:
        (body,) = [body async for kind, body in frames if kind is ControlFrame.VALUE] or [b""]
    return _decode(body, NodeReport, data_dir)


async def back_up_node(
    data_dir: Path, target: str | Path, on_progress: Callable[[int], None] | None = None
) -> tuple[Path | str, int]:
    """Write a backup of a running node's committed entries.

    Args:
        data_dir: The node's data directory.
        target: A file that does not exist yet, a directory in which to create one, or the URL of either
            in a snapshot store.
        on_progress: Called with the number of bytes written since the previous call.

    Returns:
        The path or URL of the backup, and its size in bytes.

    Raises:
        DialError: No node runs there, or its response is incomplete or invalid.
        StorageUnavailable: The node responded with an error, or the file cannot be written.
    """
    async with _request(data_dir, ControlRequest("backup")) as frames:
        _, body = await anext(frames, (ControlFrame.END, b""))
        peer = bytes.fromhex(_decode(body, str, data_dir))
        return await save_backup(target, peer, _bodies(frames), on_progress)


@asynccontextmanager
async def _request(data_dir: Path, request: ControlRequest) -> AsyncGenerator[_Frames, None]:
    """Send a request, and yield the frames of the response without the final one."""
    connecting = asyncio.ensure_future(asyncio.to_thread(connect_socket, data_dir))
    try:
        connection = await asyncio.shield(connecting)
    except asyncio.CancelledError:
        # The thread cannot be cancelled. Close the socket once it has connected.
        connecting.add_done_callback(_close_abandoned)
        raise
    reader, writer = await asyncio.open_unix_connection(sock=connection)
    try:
        writer.write(msgspec.json.encode(request) + b"\n")
        yield _read_frames(reader, data_dir)
    finally:
        writer.close()
        with suppress(ConnectionError):
            await writer.wait_closed()


def _close_abandoned(connecting: asyncio.Future[socket.socket]) -> None:
    if not connecting.cancelled() and connecting.exception() is None:
        connecting.result().close()


async def _read_frames(reader: asyncio.StreamReader, data_dir: Path) -> _Frames:
    while True:
        try:
            async with asyncio.timeout(_TIMEOUT):
                length, code = FRAME_HEADER.unpack(await reader.readexactly(FRAME_HEADER.size))
                if length > MAX_FRAME:
                    raise DialError(
                        f"the node in {data_dir} sent an oversized frame of {length} bytes"
                    )
                body = await reader.readexactly(length)
            kind = ControlFrame(code)
        except TimeoutError:
            raise DialError(
                f"the node in {data_dir} did not respond for {_TIMEOUT:g} s; check whether its process is "
                "suspended"
            ) from None
        except (asyncio.IncompleteReadError, ConnectionError, ValueError) as error:
            raise DialError(
                f"the node in {data_dir} sent an incomplete response; retry the command"
            ) from error
        if kind is ControlFrame.ERROR:
            raise StorageUnavailable(body.decode(errors="replace"))
        if kind is ControlFrame.END:
            return
        yield kind, body


async def _bodies(frames: _Frames) -> AsyncIterator[bytes]:
    async for _, body in frames:
        yield body


def _decode(body: bytes, value_type: type[T], data_dir: Path) -> T:
    try:
        return msgspec.json.decode(body, type=value_type)
    except msgspec.MsgspecError as error:
        raise DialError(
            f"cannot decode the response of the node in {data_dir}: {error}; check that it runs the same "
            "mosaik version"
        ) from error
