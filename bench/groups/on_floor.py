"""The floor: the least work that a durable, replicated put takes in Python.

Every connection uses TLS. Each member checksums a batch, syncs it on a thread, decodes it into typed
commands and updates a dict. The leader replies once a majority has synced, and the client has a future for
each put. There are no elections, sessions, snapshots, limits or recovery.

``python -m bench.groups.on_floor DIRECTORY ADDRESS [FOLLOWER...]`` runs one member.
"""

from __future__ import annotations

import asyncio
import os
import ssl
import sys
from collections import deque
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from threading import Thread
from time import perf_counter
from typing import Final, cast
from zlib import crc32

import msgspec
import trustme

from bench.groups.system import Done, Route, Send, Target, Workload
from bench.load import KEYS, key_names
from mosaik._system.syncs import sync_data
from mosaik.cli.node.run import run_async
from mosaik.testing import Process

__all__ = ["Floor", "connect"]

#: The log wraps around in a file of this size, so that a sync never has to record a new length.
_LOG_SIZE: Final = 32 << 20


class _Put(msgspec.Struct, array_like=True, gc=False):
    key: str
    value: bytes


class _Batch(msgspec.Struct, array_like=True):
    """Encoded puts, with the number of batches that the leader has committed before."""

    puts: bytes
    checksum: int
    committed: int


_encode: Final = msgspec.msgpack.Encoder().encode
_decode_puts: Final = msgspec.msgpack.Decoder(list[_Put]).decode
_decode_batch: Final = msgspec.msgpack.Decoder(_Batch).decode


class _Channel(asyncio.Protocol):
    """A connection that carries messages with a length of four bytes."""

    transport: asyncio.Transport

    def __init__(self, receive: Callable[[_Channel, bytes], None]) -> None:
        self._receive, self._buffer = receive, b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def send(self, message: bytes) -> None:
        self.transport.write(len(message).to_bytes(4) + message)

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        while len(self._buffer) >= (end := 4 + int.from_bytes(self._buffer[:4])):
            message, self._buffer = self._buffer[4:end], self._buffer[end:]
            self._receive(self, message)


async def _dial(
    directory: str, address: str, receive: Callable[[_Channel, bytes], None]
) -> _Channel:
    host, port = address.split(":")
    context = ssl.create_default_context(cafile=Path(directory, "ca.pem"))
    connect_to = asyncio.get_running_loop().create_connection
    return (await connect_to(partial(_Channel, receive), host, int(port), ssl=context))[1]


class _Member:
    """A member. It is the leader if it has followers."""

    def __init__(self, log: Path) -> None:
        self._loop = asyncio.get_running_loop()
        self._writes: SimpleQueue[tuple[bytes, Callable[[], None]]] = SimpleQueue()
        self._state: dict[str, tuple[bytes, int]] = {}
        self._unapplied: deque[tuple[_Channel, bytes]] = deque()
        self._committed = self._revision = 0
        #: The number of batches that each follower has synced. None stands for the leader.
        self.synced: dict[_Channel | None, int] = {None: 0}
        log.write_bytes(bytes(_LOG_SIZE))
        Thread(target=self._write, args=(os.open(log, os.O_WRONLY),), daemon=True).start()

    def _write(self, file: int) -> None:
        os.fsync(file)
        offset = 0
        while True:
            writes = [self._writes.get() for _ in range(max(1, self._writes.qsize()))]
            offset += os.pwrite(file, b"".join(data for data, _ in writes), offset)
            offset = offset if offset < _LOG_SIZE else 0
            sync_data(file)
            for _, on_synced in writes:
                self._loop.call_soon_threadsafe(on_synced)

    def _apply_next(self) -> tuple[_Channel, list[int]]:
        sender, puts = self._unapplied.popleft()
        revisions: list[int] = []
        for put in _decode_puts(puts):
            self._revision += 1
            self._state[put.key] = put.value, self._revision
            revisions.append(self._revision)
        self._committed += 1
        return sender, revisions

    def lead(self, client: _Channel, puts: bytes) -> None:
        self._unapplied.append((client, puts))
        batch = _encode(_Batch(puts, crc32(puts), self._committed))
        for follower in filter(None, self.synced):
            follower.send(batch)
        self._writes.put((batch, partial(self.on_synced, None, b"")))

    def on_synced(self, member: _Channel | None, _message: bytes) -> None:
        self.synced[member] += 1
        while self._committed < sorted(self.synced.values())[1]:
            client, revisions = self._apply_next()
            client.send(_encode(revisions))

    def follow(self, leader: _Channel, message: bytes) -> None:
        batch = _decode_batch(message)
        if crc32(batch.puts) != batch.checksum:
            raise ValueError("a batch is corrupt")
        self._unapplied.append((leader, batch.puts))
        self._writes.put((message, partial(leader.send, b"")))
        while self._committed < batch.committed:
            self._apply_next()


async def _serve(directory: str, address: str, *followers: str) -> None:
    host, port = address.split(":")
    member = _Member(Path(directory, f"{port}.wal"))
    for follower in followers:
        member.synced[await _dial(directory, follower, member.on_synced)] = 0
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(Path(directory, "member.pem"))
    accept = partial(_Channel, member.lead if followers else member.follow)
    server = await asyncio.get_running_loop().create_server(accept, host, int(port), ssl=context)
    print('{"event": "listening"}', flush=True)
    await server.serve_forever()


class Floor:
    """Three members of the floor. The last is the leader."""

    name = "floor"

    def __init__(self) -> None:
        self.pids: list[int] = []
        self.addresses: list[str] = []
        self._members: list[Process] = []
        self._directory = ""

    def offers(self, workload: Workload | None) -> bool:
        """It has neither reads nor a failover."""
        return workload is not None and workload.operation == "put"

    async def start(self, directory: Path, routes: Sequence[Route]) -> None:
        """Start the followers, and then the leader."""
        authority = trustme.CA()
        await asyncio.to_thread(directory.mkdir)
        authority.cert_pem.write_to_path(directory / "ca.pem")
        certificate = authority.issue_cert("127.0.0.1")
        certificate.private_key_and_cert_chain_pem.write_to_path(directory / "member.pem")
        self._directory, self._members = str(directory), []
        self.addresses = [each.public for each in routes[:3]]
        for number, route in enumerate(routes[:3]):
            command = [sys.executable, "-m", __name__, self._directory, route.listen]
            command += self.addresses[:2] if number == 2 else []
            self._members.append(member := Process(command, log=directory / f"{number}.log"))
            await member.start()
            await member.wait_for_event("listening", timeout=30)
        self.pids = [each.pid for each in self._members]

    async def leader(self) -> int:
        """Return the leader's position."""
        return 2

    def target(self, addresses: list[str]) -> Target:
        """Return the target of a client, with the directory of the certificates."""
        return Target(__name__, addresses, {"directory": self._directory})

    async def stop(self) -> None:
        """Kill the members."""
        await asyncio.gather(*(member.kill() for member in self._members))


@asynccontextmanager
async def connect(target: Target, workload: Workload, done: Done) -> AsyncGenerator[Send]:
    """Connect to the leader. The puts of one turn of the event loop form a batch."""
    loop, keys, values = asyncio.get_running_loop(), key_names(), workload.values()
    unsent: list[_Put] = []
    futures: deque[asyncio.Future[int]] = deque()

    def on_reply(_: _Channel, revisions: bytes) -> None:
        for revision in msgspec.msgpack.decode(revisions):
            futures.popleft().set_result(revision)

    def on_done(started: float, pending: asyncio.Future[int]) -> None:
        done(started, pending.exception() is None)

    def flush() -> None:
        channel.send(_encode(unsent))
        unsent.clear()

    def put(number: int) -> None:
        if not unsent:
            loop.call_soon(flush)
        futures.append(loop.create_future())
        futures[-1].add_done_callback(partial(on_done, perf_counter()))
        unsent.append(_Put(keys[number % KEYS], values[number % KEYS]))

    channel = await _dial(target.options["directory"], target.addresses[0], on_reply)
    try:
        yield put
    finally:
        channel.transport.abort()


if __name__ == "__main__":
    run_async(_serve(*sys.argv[1:]))
