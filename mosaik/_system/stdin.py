"""Standard input as an asyncio stream, for a node that gets its parent's requests there."""

import asyncio
import os
import sys
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, closing, suppress
from io import FileIO, TextIOWrapper
from threading import Thread
from typing import Final, NoReturn, override

from mosaik.errors import ConfigError

_CHUNK: Final = 64 * 1024


class _NoInput(TextIOWrapper):
    """An empty input that refuses a prompt. At the end of its input, pdb would exit without a reason."""

    @override
    def readline(self, size: int | None = -1, /) -> NoReturn:
        raise ConfigError(
            "this member has no standard input, so breakpoint() and input() cannot work in it. To debug a "
            "command, run it in a test with mosaik.testing.MemoryGroup, or start `mosaik node` in a "
            "terminal without `-- COMMAND`"
        )


def reserve_stdin() -> None:
    """Keep standard input for `open_stdin`, so that the application cannot take a request from it."""
    null = FileIO(os.open(os.devnull, os.O_RDONLY), closefd=False)
    sys.stdin = _NoInput(null, encoding="utf-8")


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
        transport, _ = await loop.connect_read_pipe(lambda: protocol, sys.__stdin__)
        with closing(transport):
            yield reader


def _feed(descriptor: int, loop: asyncio.AbstractEventLoop, reader: asyncio.StreamReader) -> None:
    with suppress(RuntimeError):  # The loop is closed.
        with suppress(OSError):
            while data := os.read(descriptor, _CHUNK):
                loop.call_soon_threadsafe(reader.feed_data, data)
        loop.call_soon_threadsafe(reader.feed_eof)
