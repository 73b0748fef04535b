"""An HTTP server that records every call, and fails some. It uses nothing of mosaik."""

import asyncio
import random
from contextlib import closing, suppress
from typing import Final, NamedTuple

_FAILURE_RATE: Final = 0.1
#: An error, and a connection that is closed without an answer.
_FAILURES: Final = (b"HTTP/1.0 503 Service Unavailable\r\n\r\nlater", b"")


class Call(NamedTuple):
    """A request. Its position among all calls is the receipt in the answer, if it was accepted."""

    id: str
    is_accepted: bool


class Receiver:
    """Pass `serve` to `asyncio.start_server`. No partition lies between it and a member."""

    def __init__(self, calls: list[Call], seed: int, failure_rate: float = _FAILURE_RATE) -> None:
        self._failure_rate: Final = failure_rate
        self._calls: Final = calls
        self._rng: Final = random.Random(seed)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError, asyncio.IncompleteReadError):
            path = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode()
            is_accepted = self._rng.random() >= self._failure_rate
            receipt = b"HTTP/1.0 200 OK\r\n\r\n%d" % len(self._calls)
            self._calls.append(Call(path.removeprefix("/"), is_accepted))
            writer.write(receipt if is_accepted else self._rng.choice(_FAILURES))
