"""What reads the line in which an operator's tools ask a running node for something."""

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
    """One that has ended but for its backup."""

    async def inspect(self) -> GroupReport:
        raise StorageUnavailable("the group has ended")

    async def stream_backup(self) -> AsyncGenerator[bytes, None]:
        yield b"chunk"


@cache
def sockets() -> tuple[socket.socket, socket.socket]:
    """Whose other end is this user's."""
    return socket.socketpair()


class Writer:
    """Keeps what a node answers."""

    def __init__(self) -> None:
        self.said = b""
        self.closed = False

    def get_extra_info(self, _: str) -> socket.socket:
        return sockets()[0]

    def write(self, data: bytes) -> None:
        self.said += data

    async def drain(self) -> None: ...

    def close(self) -> None:
        self.closed = True


async def answered(data: bytes) -> None:
    reader, writer = asyncio.StreamReader(limit=MAX_REQUEST), Writer()
    reader.feed_data(data)
    reader.feed_eof()
    await _RequestHandler(Group(), bytes(32), lambda: ()).handle(reader, cast("Any", writer))
    assert writer.closed
    ends = writer.said.endswith(encode_frame(ControlFrame.END))
    assert ends or writer.said.startswith(
        FRAME_HEADER.pack(len(writer.said) - FRAME_HEADER.size, ControlFrame.ERROR)
    )


def ask(data: bytes) -> None:
    """Whatever the line is, there is one whole answer, and it says how it ended."""
    loop().run_until_complete(answered(data))


TARGETS: Final = {
    "request": Target(
        lambda: [b'{"op":"inspect"}\n', b'{"op":"backup"}\n'],
        (ask,),
        ("mosaik.operator.server", "mosaik.operator.protocol"),
    )
}
