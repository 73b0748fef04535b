"""One producer or consumer. Arguments: system, role, port, items, seconds between items, consumers.

A consumer prints ``ready``, and a producer waits for a line. Each prints its result as JSON, and then waits
to be ended. Every system carries the same struct, encoded and validated by msgspec.
"""

from __future__ import annotations

import asyncio
import logging
import os
import statistics
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

import msgspec
import nats
import zmq
from nats.aio.msg import Msg

from mosaik import GroupKey, Network
from mosaik.cli.node.run import run_async

#: With it, an encoded item has 96 to 100 bytes.
PADDING: Final = os.urandom(83)
KEY: Final = GroupKey.from_secret("the key of the benchmark's stream")
#: The secret CURVE key of the ZeroMQ publisher.
CURVE_SECRET: Final = b"0" * 40


class Item(msgspec.Struct, array_like=True):
    """``sent`` is the monotonic clock, which all processes share."""

    number: int
    sent: float
    padding: bytes


class Result(msgspec.Struct):
    """What a worker measured. Times are in seconds."""

    rate: float = 0.0
    median: float = 0.0
    p99: float = 0.0
    cpu: float = 0.0
    longest_stall: float = 0.0


class Job(NamedTuple):
    """The arguments of the process."""

    role: str
    port: int
    items: int
    pause: float
    consumers: int


encode: Final = msgspec.msgpack.Encoder().encode
decode: Final = msgspec.msgpack.Decoder(Item).decode


def say(result: object) -> None:
    print(msgspec.json.encode(result).decode(), flush=True)


async def line() -> None:
    await asyncio.to_thread(sys.stdin.readline)


class Tally:
    """Checks that the items are complete and in order, and prints the result after the last."""

    def __init__(self, job: Job) -> None:
        self._job, self._next, self._started = job, 0, 0.0
        self._latencies: list[float] = []
        say("ready")

    def add(self, item: Item) -> bool:
        """Return True after the last item."""
        if item.number != self._next:
            sys.exit(f"item {item.number} arrived instead of {self._next}")
        self._next += 1
        self._started = self._started or item.sent
        if self._job.pause:
            self._latencies.append(time.monotonic() - item.sent)
        if self._next < self._job.items:
            return False
        rate = self._next / (time.monotonic() - self._started)
        cuts = statistics.quantiles(self._latencies or [0.0, 0.0], n=100)
        say(Result(rate=rate, median=cuts[49], p99=cuts[98]))
        return True


async def produce(job: Job, send: Callable[[], Awaitable[None]]) -> None:
    """Run ``send`` after the signal, and report its processor time and the loop's longest stall."""
    result = Result()

    async def watch() -> None:
        while not job.pause:
            due = time.monotonic() + 0.01
            await asyncio.sleep(0.01)
            result.longest_stall = max(result.longest_stall, time.monotonic() - due)

    await line()
    watching, before = asyncio.create_task(watch()), time.process_time()
    await send()
    result.cpu = time.process_time() - before
    watching.cancel()
    say(result)


async def on_mosaik(job: Job) -> None:
    address = f"127.0.0.1:{job.port}"
    if job.role in ("consumer", "idle"):
        async with (
            Network("bench", bootstrap=[address]) as node,
            node.streams().consume(Item, name="items", key=KEY) as consumer,
        ):
            await consumer.when().subscribed()
            tally = Tally(job)
            if job.role == "consumer":
                async for item in consumer:
                    if tally.add(item):
                        break
            await line()
        return
    async with Network("bench", listen=address) as node:
        builder = node.streams().producer(Item, name="items", key=KEY)
        # Without backpressure, a slower consumer would skip items, and so flatter the rate.
        producer = (builder.with_backpressure() if job.role == "producer" else builder).build()

        async def send() -> None:
            await producer.when().subscribed().minimum_of(job.consumers)
            for number in range(job.items):
                await producer.send(Item(number, time.monotonic(), PADDING))
                if job.pause:
                    await asyncio.sleep(job.pause)
            if job.role == "producer":
                await producer.flush()

        for _ in range(1 if job.role == "producer" else 10):
            await produce(job, send)
        await line()
        await producer.close(timeout=0)


async def on_nats(job: Job) -> None:
    client = await nats.connect(f"nats://127.0.0.1:{job.port}")  # pyright: ignore[reportUnknownMemberType]

    async def send() -> None:
        for number in range(job.items):
            await client.publish("items", encode(Item(number, time.monotonic(), PADDING)))
            if job.pause:
                await asyncio.sleep(job.pause)
        await client.flush(60)

    async def on_message(message: Msg) -> None:
        tally.add(decode(message.data))

    if job.role == "producer":
        await produce(job, send)
    else:
        await client.subscribe(  # pyright: ignore[reportUnknownMemberType]
            "items", cb=on_message, pending_msgs_limit=2**30, pending_bytes_limit=2**40
        )
        await client.flush()
        tally = Tally(job)
    await line()
    await client.close()


async def on_zmq(job: Job) -> None:
    """Use the blocking sockets, which are faster than those of `zmq.asyncio`."""
    address, is_producer = f"tcp://127.0.0.1:{job.port}", job.role == "producer"
    with (
        zmq.Context[zmq.Socket[bytes]]() as context,
        context.socket(zmq.XPUB if is_producer else zmq.SUB) as socket,
    ):
        socket.hwm, socket.linger = 0, 0  # no limit, so that nothing is dropped

        async def send() -> None:
            socket.recv()  # the subscription
            for number in range(job.items):
                socket.send(encode(Item(number, time.monotonic(), PADDING)))
                if job.pause:
                    time.sleep(job.pause)

        if is_producer:
            socket.curve_server, socket.curve_secretkey = True, CURVE_SECRET
            socket.bind(address)
            await produce(job, send)
        else:
            socket.curve_publickey, socket.curve_secretkey = zmq.curve_keypair()
            socket.curve_serverkey = zmq.curve_public(CURVE_SECRET)
            socket.connect(address)
            socket.subscribe(b"")
            tally = Tally(job)
            while not tally.add(decode(socket.recv())):
                pass
        await line()


if __name__ == "__main__":
    logging.getLogger("mosaik").setLevel(logging.ERROR)  # peers start late, and are killed
    system, role, port, items, pause, consumers = sys.argv[1:]
    run = {"mosaik": on_mosaik, "nats": on_nats, "zmq": on_zmq}[system]
    run_async(run(Job(role, int(port), int(items), float(pause), int(consumers))))
