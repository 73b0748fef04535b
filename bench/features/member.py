"""A group of one member in this process, and a bare socket to compare the network with."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, suppress
from typing import Any, Final, Literal

from mosaik import ConsensusConfig, Group, GroupKey, Network

NETWORK: Final = "features"
KEY: Final = GroupKey.generate()
#: The election timeout also raises the time limit of a call, which large scans would exceed.
ALONE: Final = ConsensusConfig(
    bootstrap_expect=1, bootstrap_delay=0, election_timeout=40, election_timeout_jitter=0
)

type RoundTrip = Callable[[bytes], Awaitable[bytes]]


def builder(network: Any, machine: object) -> Any:
    """Begin a group that takes no snapshots, on a network with or without ``await``."""
    stage = network.groups().with_key(KEY).with_consensus_config(ALONE)
    return stage.with_state_machine(machine).with_snapshots(None)


@asynccontextmanager
async def one_member(
    machine: object,
    storage: object = "memory",
    rows: Literal["memory", "file"] = "memory",
    **settings: Any,
) -> AsyncGenerator[Group[Any, Any, Any]]:
    """Yield the group once it is online. The settings are those of its `Network`."""
    async with Network(NETWORK, **settings) as network:
        stage = builder(network, machine)
        if rows == "file":
            stage = stage.with_row_storage("file", memory=4 << 20)
        async with stage.with_log_storage(storage).join() as group:
            await group.when().online()
            yield group


@asynccontextmanager
async def echo() -> AsyncGenerator[RoundTrip]:
    """Yield a function that sends bytes to an asyncio server on loopback, and returns its echo."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(asyncio.IncompleteReadError), closing(writer):
            while True:
                writer.write(await reader.readexactly(int.from_bytes(await reader.readexactly(4))))

    async def round_trip(data: bytes) -> bytes:
        writer.write(len(data).to_bytes(4) + data)
        return await reader.readexactly(len(data))

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as listener:
        reader, writer = await asyncio.open_connection(*listener.sockets[0].getsockname())
        with closing(writer):
            yield round_trip
