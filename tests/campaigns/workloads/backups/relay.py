"""A TCP relay between one member and the S3 server, which can fail, or delay an upload."""

import asyncio
import re
from contextlib import suppress
from typing import Self

from mosaik._util.loops import run_together


class Relay:
    """Enter it to listen at ``endpoint``.

    Attributes:
        is_down: Close each connection as soon as it carries anything.
        is_open: While this is clear, the upload of a run waits here, and ``is_holding`` is set.
        has_landed: Set once the server has accepted an upload that had waited.
    """

    def __init__(self, server: str) -> None:
        self._port = int(server.rpartition(":")[2])
        self.is_down = False
        self.is_open, self.is_holding, self.has_landed = (asyncio.Event() for _ in range(3))
        self.is_open.set()

    async def __aenter__(self) -> Self:
        self._listener = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.endpoint = f"http://127.0.0.1:{self._listener.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_: object) -> None:
        self._listener.close()

    async def _serve(self, member: asyncio.StreamReader, to_member: asyncio.StreamWriter) -> None:
        server, to_server = await asyncio.open_connection("127.0.0.1", self._port)
        was_held = False

        async def send() -> None:
            nonlocal was_held
            while (data := await member.read(1 << 16)) and not self.is_down:
                if re.match(rb"PUT \S+\.run ", data) and not self.is_open.is_set():
                    was_held = True
                    self.is_holding.set()
                    await self.is_open.wait()
                to_server.write(data)
                await to_server.drain()

        async def answer() -> None:
            while (data := await server.read(1 << 16)) and not self.is_down:
                if was_held and data.startswith(b"HTTP/1.1 200"):
                    self.has_landed.set()
                to_member.write(data)
                await to_member.drain()

        try:
            with suppress(OSError, asyncio.CancelledError):
                await run_together([send(), answer()], until=asyncio.FIRST_COMPLETED)
        finally:
            to_server.close()
            to_member.close()
