"""The fuzz target for requests on the control socket."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncGenerator
from functools import cache
from typing import Any, Final, cast

from mosaik.errors import StorageUnavailable
from mosaik.groups.status import GroupReport
from mosaik.operator.protocol import FRAME_HEADER, MAX_REQUEST, ControlFrame, encode_frame
from mosaik.operator.server import _RequestHandler
from tests.fuzz.network import loop
from tests.fuzz.target import Target

__all__ = ["TARGETS"]


class Group:
    """A fake group whose `inspect` fails and whose backup succeeds."""

    async def inspect(self) -> GroupReport:
        raise StorageUnavailable("the group has ended")

    async def stream_backup(self) -> AsyncGenerator[bytes, None]:
        yield b"chunk"


@cache
def sockets() -> tuple[socket.socket, socket.socket]:
    """Return a connected pair, so that the peer's user id is our own."""
    return socket.socketpair()


class Writer:
    """A fake stream writer that records the response."""

    def __init__(self) -> None:
        self.message = b""
        self.closed = False

    def get_extra_info(self, _: str) -> socket.socket:
        return sockets()[0]

    def write(self, data: bytes) -> None:
        self.message += data

    async def drain(self) -> None: ...

    def close(self) -> None:
        self.closed = True


async def check_response(data: bytes) -> None:
    reader, writer = asyncio.StreamReader(limit=MAX_REQUEST), Writer()
    reader.feed_data(data)
    reader.feed_eof()
    await _RequestHandler(Group(), bytes(32), lambda: ()).handle(reader, cast("Any", writer))
    assert writer.closed
    ends = writer.message.endswith(encode_frame(ControlFrame.END))
    assert ends or writer.message.startswith(
        FRAME_HEADER.pack(len(writer.message) - FRAME_HEADER.size, ControlFrame.ERROR)
    )


def ask(data: bytes) -> None:
    """Check that any request gets one complete response, ending in END or ERROR."""
    loop().run_until_complete(check_response(data))


TARGETS: Final = {
    "request": Target(
        lambda: [b'{"op":"inspect"}\n', b'{"op":"backup"}\n'],
        (ask,),
        ("mosaik.operator.server", "mosaik.operator.protocol"),
    )
}
