"""Small and large items from one node to another, beside a bare socket."""

import asyncio
import os
from functools import partial
from types import GenericAlias
from typing import Any

import msgspec

from bench.features.member import KEY, NETWORK, RoundTrip, echo
from bench.features.orders import new_orders
from bench.features.row import Row, Rows
from mosaik import Network


async def _stream(producer: Any, consumer: Any, items: list[Any]) -> object:
    async def send() -> None:
        for item in items:
            await producer.send(item)

    async def receive() -> object:
        return [await consumer.recv() for _ in items]

    return (await asyncio.gather(send(), receive()))[1]


async def _over_socket(round_trip: RoundTrip, kind: Any, items: list[Any]) -> object:
    return msgspec.msgpack.decode(await round_trip(msgspec.msgpack.encode(items)), type=kind)


async def rows() -> Rows:
    loads: dict[str, list[Any]] = {
        "1-record": new_orders(1),
        "2000-records": new_orders(2000),
        "20-of-256KiB": [os.urandom(256 << 10) for _ in range(20)],
    }
    async with (
        Network(NETWORK) as first,
        Network(NETWORK, bootstrap=first.addresses) as second,
        echo() as round_trip,
    ):
        for name, items in loads.items():
            kind: Any = items[0].__class__
            producer = (
                first.streams().producer(kind, name=name, key=KEY).with_backpressure().build()
            )
            consumer = second.streams().consume(kind, name=name, key=KEY)
            work = partial(_stream, producer, consumer, items)
            yield Row(
                name,
                work,
                partial(_over_socket, round_trip, GenericAlias(list, kind), items),
                "msgspec, socket",
            )
