"""Traders publish orders on a stream. The leading matcher executes them, and publishes the fills."""

import asyncio
import json
import random
import sys
from contextlib import suppress
from uuid import uuid4

from book import Fill, Order, OrderBook
from msgspec.structs import asdict

from mosaik import GroupKey, MosaikError, Network


def say(event: str, **details: object) -> None:
    """Print an event as a line of JSON."""
    print(json.dumps({"event": event, **details}), flush=True)


async def matcher(network: Network, key: GroupKey) -> None:
    """Keep a replica of the book, and execute the traders' orders while this node leads."""
    builder = network.groups().with_key(key).with_state_machine(OrderBook())
    fills = network.streams().produce(Fill, name="fills", key=key)

    async def execute_orders(token: int) -> None:
        say("leading", term=token)
        async with network.streams().consume(Order, name="orders", key=key) as orders:
            while True:
                try:
                    order = await orders.recv()
                    # Two leaders can overlap, and both receive the order. The key executes it once.
                    applied = await group.execute(order, idempotency_key=order.id)
                except MosaikError as error:  # No order and no trader may end the matcher.
                    say("failed", reason=str(error))
                else:
                    for fill in applied.result:
                        fills.try_send(fill)  # `send` would wait while no trader listens.

    async with fills, builder.join() as group:
        await group.when().online()
        say("online")
        await group.while_leader(execute_orders)


async def trader(network: Network, key: GroupKey, name: str) -> None:
    """Place ten random orders per second, and print every fill."""

    async def place_orders() -> None:
        async with network.streams().produce(Order, name="orders", key=key) as orders:
            while True:
                price, quantity = random.randint(95, 105), random.randint(1, 9)
                order = Order(uuid4(), name, random.choice(("buy", "sell")), price, quantity)
                await orders.send(order)  # It waits while no matcher leads.
                await asyncio.sleep(0.1)

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(place_orders())
        async for fill in network.streams().consume(Fill, name="fills", key=key):
            say("fill", **asdict(fill))


async def main(role: str, name: str) -> None:
    """Run one process. A matcher's name is its address."""
    key = GroupKey.from_file("group.key")
    if role == "trader":
        async with Network.from_config("mosaik.toml", listen="127.0.0.1:0") as network:
            await trader(network, key, name)
    else:
        data_dir = f"data/{name.replace(':', '-')}"
        async with Network.from_config("mosaik.toml", listen=name, data_dir=data_dir) as network:
            await matcher(network, key)


if __name__ == "__main__":
    if len(sys.argv) != 3 or sys.argv[1] not in ("matcher", "trader"):
        sys.exit("usage: exchange.py matcher HOST:PORT | trader NAME")
    with suppress(KeyboardInterrupt):
        asyncio.run(main(*sys.argv[1:]))
