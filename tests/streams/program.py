"""A producer or consumer in a process of its own, which obeys the lines on its standard input.

Arguments: the role, an address, a data directory and the directory of the issuers' keys.
"""

import asyncio
import sys
from pathlib import Path
from typing import Any

from mosaik import Network
from mosaik.streams import Producer, wire
from mosaik.tickets import Jwt, JwtTicketBuilder, SigningKey, load_signing_key
from mosaik.transport import TlsTransport
from tests.streams.support import KEY


def say(*words: object) -> None:
    print(*words, flush=True)


async def command() -> list[str]:
    line: str = await asyncio.to_thread(sys.stdin.readline)
    return line.split()


async def produce(node: Network, staff: SigningKey, guests: SigningKey) -> None:
    validator = Jwt.key_set("readers", staff.verifying_key(), guests.verifying_key())
    builder = node.streams().producer(tuple[str, int], name="numbers", key=KEY)
    producer: Producer[Any] = builder.require_ticket(validator).with_buffer_size(300).build()
    sent = 0
    while words := await command():
        match words:
            case ["await", count]:
                while len(producer.consumers()) != int(count):
                    await asyncio.sleep(0.01)
            case ["send", count]:
                for number in range(sent, sent + int(count)):
                    await producer.send((node.peer.short, number))
                    if number % 50 == 0:
                        await asyncio.sleep(0.001)
                sent += int(count)
            case ["revoke"]:
                validator.replace_keys(staff.verifying_key())
            case _:
                await producer.close(timeout=30)
        say(node.peer.short, sent)


async def consume(node: Network, issuer: SigningKey, *, is_slow: bool) -> None:
    node.discovery().add_ticket(JwtTicketBuilder(issuer).expires_in(3600).build(node.peer))
    builder = node.streams().consumer(tuple[str, int], name="numbers", key=KEY)
    consumer = (
        builder.with_buffer_size(100 if is_slow else 8192)
        .on_gap(lambda gap: say("gap" if gap.is_exact else "lost", gap.producer.short, gap.count))
        .build()
    )

    async def read() -> None:
        async for producer, number in consumer:
            say("item", producer, number)
            if is_slow:
                await asyncio.sleep(0.001)

    reading = asyncio.create_task(read())
    transport = node.transport
    assert isinstance(transport, TlsTransport)
    while await command():  # Reset the channels, and lose what the kernel has received.
        for connection in list(transport._connections):
            if getattr(connection.receiver, "protocol", "") == wire.PROTOCOL:
                connection.abort()
    reading.cancel()


async def main(role: str, address: str, data_dir: str, keys: str) -> None:
    staff, guests = (load_signing_key(Path(keys, it)) for it in ("staff", "guests"))
    async with Network("streams", bootstrap=[address], data_dir=data_dir) as node:
        if role == "producer":
            await produce(node, staff, guests)
        else:
            await consume(node, guests if role == "guest" else staff, is_slow=role == "slow")


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
