"""The command of a host: a server that forks an asynchronous and a blocking worker.

Each worker connects to the port in the first argument, and makes one call for each line that it receives.
It exits when that connection closes.
"""

import asyncio
import json
import os
import socket
import sys
from contextlib import suppress
from typing import Any, Final

from mosaik import Client, MosaikError, blocking
from mosaik.machines import Map
from tests.campaigns.workloads.witnesses.hooks import plant_bug

KINDS: Final = ("asynchronous", "blocking")
_ADDRESS: Final = "127.0.0.1"


def _line(**fields: object) -> bytes:
    return json.dumps(fields).encode() + b"\n"


async def _serve_asynchronously(port: int) -> None:
    reader, writer = await asyncio.open_connection(_ADDRESS, port)
    writer.write(_line(kind="asynchronous"))
    async with Client.from_config() as client:
        async for line in reader:
            key, value = json.loads(line)
            try:
                if value is None:
                    reply = {"result": await client.query(Map.Get(key))}
                else:
                    applied = await client.execute(Map.Insert(key, value))
                    reply = {"result": applied.result, "index": int(applied)}
            except MosaikError as error:
                reply = {"error": type(error).__name__}
            writer.write(_line(**reply, member=str(client.member)))


def _serve_blocking(port: int, client: blocking.Client[Any, Any, Any]) -> None:
    with socket.create_connection((_ADDRESS, port)) as connection, client:
        connection.sendall(_line(kind="blocking"))
        for line in connection.makefile():
            key, value = json.loads(line)
            try:
                if value is None:
                    reply = {"result": client.query(Map.Get(key))}
                else:
                    applied = client.execute(Map.Insert(key, value))
                    reply = {"result": applied.result, "index": int(applied)}
            except MosaikError as error:
                reply = {"error": type(error).__name__}
            connection.sendall(_line(**reply, member=str(client.member)))


def main(port: int) -> None:
    """Start the workers, and wait for them."""
    plant_bug()
    preloaded = blocking.Client.from_config()
    for kind in KINDS:
        if os.fork() == 0:
            with suppress(ConnectionError):
                if kind == "blocking":
                    _serve_blocking(port, preloaded)
                else:
                    asyncio.run(_serve_asynchronously(port))
            os._exit(0)
    for _ in KINDS:
        os.wait()


if __name__ == "__main__":
    main(int(sys.argv[1]))
