"""Standard input as an asyncio stream."""

import asyncio
import os
import sys
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, closing, suppress
from threading import Thread
from typing import Final

_CHUNK: Final = 64 * 1024


@asynccontextmanager
async def open_stdin(max_line: int) -> AsyncGenerator[asyncio.StreamReader]:
    """Take over standard input. Nothing else can read it afterwards."""
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader(limit=max_line)
    if sys.platform == "win32":
        # No event loop can wait for an inherited pipe. A thread's read blocks every other use of the
        # handle, as by a library that is being loaded, so the others get the null device.
        descriptor = os.dup(0)
        null = os.open(os.devnull, os.O_RDONLY)
        os.dup2(null, 0)
        os.close(null)
        Thread(
            target=_feed, args=(descriptor, loop, reader), name="mosaik-input", daemon=True
        ).start()
        yield reader
    else:
        protocol = asyncio.StreamReaderProtocol(reader)
        transport, _ = await loop.connect_read_pipe(lambda: protocol, sys.stdin)
        with closing(transport):
            yield reader


def _feed(descriptor: int, loop: asyncio.AbstractEventLoop, reader: asyncio.StreamReader) -> None:
    with suppress(RuntimeError):  # The loop is closed.
        with suppress(OSError):
            while data := os.read(descriptor, _CHUNK):
                loop.call_soon_threadsafe(reader.feed_data, data)
        loop.call_soon_threadsafe(reader.feed_eof)
