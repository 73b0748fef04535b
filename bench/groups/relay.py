"""A TCP relay that delays data, like a network between machines. It needs no privileges.

``python -m bench.groups.relay SECONDS PUBLIC=LISTEN...`` runs until its standard input ends.
"""

import asyncio
import selectors
import sys
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

from bench.groups.system import Route
from mosaik.testing import Process, free_ports

__all__ = ["direct_routes", "routes"]

_ROUTES = 6


def direct_routes() -> list[Route]:
    """Return routes on free ports, without a relay."""
    return [Route(f"127.0.0.1:{port}", f"127.0.0.1:{port}") for port in free_ports(_ROUTES)]


@asynccontextmanager
async def routes(directory: Path, delay: float = 0.0) -> AsyncGenerator[list[Route]]:
    """Provide routes on free ports that delay data by ``delay`` seconds in each direction."""
    if not delay:
        yield direct_routes()
        return
    addresses = [f"127.0.0.1:{port}" for port in free_ports(2 * _ROUTES)]
    delayed = list(map(Route, addresses[:_ROUTES], addresses[_ROUTES:], strict=False))
    pairs = [f"{each.public}={each.listen}" for each in delayed]
    relay = Process([sys.executable, "-m", __name__, str(delay), *pairs], log=directory / "relay")
    await relay.start()
    try:
        await relay.wait_for_event("ready")
        yield delayed
    finally:
        await relay.kill()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay: float) -> None:
    loop = asyncio.get_running_loop()

    def deliver(data: bytes) -> None:
        if not writer.is_closing():
            writer.write(data)

    with suppress(OSError):
        while data := await reader.read(1 << 20):
            loop.call_later(delay, deliver, data)
    loop.call_later(delay, writer.close)


async def _relay(
    listen: str, delay: float, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    try:
        member_reader, member_writer = await asyncio.open_connection(*listen.split(":"))
    except OSError:
        writer.close()
        return
    await asyncio.gather(_copy(reader, member_writer, delay), _copy(member_reader, writer, delay))


async def _serve(delay: float, pairs: list[str]) -> None:
    for pair in pairs:
        public, listen = pair.split("=")
        await asyncio.start_server(partial(_relay, listen, delay), *public.split(":"))
    print('{"event": "ready"}', flush=True)
    await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    # `select` waits with microsecond precision. `epoll` would round each delay up to a millisecond.
    asyncio.SelectorEventLoop(selectors.SelectSelector()).run_until_complete(
        _serve(float(sys.argv[1]), sys.argv[2:])
    )
