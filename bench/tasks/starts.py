"""How a task reports its start. DBOS's interpreter imports this too, so it needs nothing of mosaik."""

import asyncio
import socket
import time
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager
from typing import Final

#: The argument of a task that reports nothing.
SILENT: Final = 0


def report_start(port: int) -> None:
    """The body of every task. It sends the monotonic clock, which all processes share."""
    if port != SILENT:
        now = time.monotonic()
        with socket.socket(type=socket.SOCK_DGRAM) as sender:
            sender.sendto(str(now).encode(), ("127.0.0.1", port))


@contextmanager
def listening() -> Generator[tuple[int, Callable[[], Awaitable[float]]]]:
    """Yield the argument for a task, and a function that waits for the time of its next start."""

    async def started() -> float:
        return float(
            await asyncio.wait_for(asyncio.get_running_loop().sock_recv(receiver, 64), 300)
        )

    with socket.socket(type=socket.SOCK_DGRAM) as receiver:
        receiver.bind(("127.0.0.1", 0))
        receiver.setblocking(False)
        yield receiver.getsockname()[1], started
