"""Feeds stream prices, the elected desk records the large moves, and boards display them."""

from __future__ import annotations

import asyncio
import random
import sys
from contextlib import suppress
from dataclasses import dataclass

from mosaik import ConsensusConfig, GroupKey, Network, Offline, OutcomeUnknown
from mosaik.collections import Dict, OpenOptions
from mosaik.coordination import Election
from mosaik.machines import KeyValue

#: The fraction by which a price must move before it is recorded.
THRESHOLD = 0.002
CONSENSUS = ConsensusConfig(bootstrap_expect=3)


@dataclass
class Tick:
    """One quote. There are many, and the next one makes up for one that is lost."""

    pair: str
    price: float


async def feed(network: Network, key: GroupKey, pair: str) -> None:
    """Send a thousand random quotes per second."""
    price = 1.0
    async with network.streams().produce(Tick, name="ticks", key=key) as ticks:
        while True:
            for _ in range(10):
                price *= random.gauss(1, 0.0001)
                ticks.try_send(Tick(pair, price))  # Without a leader, a quote is not worth keeping.
            await asyncio.sleep(0.01)


async def desk(network: Network, key: GroupKey) -> None:
    """Keep a replica of the prices, and record new ones while this desk is the leader."""
    options: OpenOptions = {"key": key, "storage": "sqlite", "consensus": CONSENSUS}
    builder = network.groups().with_key(key).with_consensus_config(CONSENSUS)
    async with (
        builder.with_state_machine(KeyValue()).with_log_storage("sqlite").join() as group,
        Dict.writer(network, "prices", str, float, **options) as prices,
    ):
        await prices.when().online()
        election = Election(group, "recorder", ttl=5)
        while True:
            async with await election.campaign(network.peer.short.encode()) as lease:
                print("leading", flush=True)
                async with asyncio.TaskGroup() as tasks:
                    recording = tasks.create_task(record(network, key, prices))
                    await lease.lost()
                    recording.cancel()


async def record(network: Network, key: GroupKey, prices: Dict[str, float]) -> None:
    """Turn each large move in the stream into a command."""
    async with network.streams().consume(Tick, name="ticks", key=key) as ticks:
        async for tick in ticks:
            last = prices.get(tick.pair)
            if last is None or abs(tick.price / last - 1) > THRESHOLD:
                with suppress(Offline, OutcomeUnknown):  # The next quote tries again.
                    await prices.insert(tick.pair, tick.price)


async def board(network: Network, key: GroupKey) -> None:
    """Print the recorded prices whenever they change."""
    options: OpenOptions = {"key": key, "storage": "sqlite", "consensus": CONSENSUS}
    async with Dict.reader(network, "prices", str, float, **options) as prices:
        await prices.when().online()
        while True:
            updated = prices.when().updated()
            print(*(f"{pair} {price:.4f}" for pair, price in sorted(prices.items())), flush=True)
            await updated


async def main(role: str, name: str) -> None:
    """Run one process. A desk's name is its address, and a feed's name is its currency pair."""
    listen = name if role == "desk" else "127.0.0.1:0"
    data_dir = None if role == "feed" else f"data/{name}"
    key = GroupKey.from_file("group.key")
    async with Network.from_config("mosaik.toml", listen=listen, data_dir=data_dir) as network:
        if role == "feed":
            await feed(network, key, name)
        else:
            await {"desk": desk, "board": board}[role](network, key)


if __name__ == "__main__":
    if len(sys.argv) != 3 or sys.argv[1] not in ("desk", "feed", "board"):
        sys.exit("usage: prices.py desk HOST:PORT | feed PAIR | board NAME")
    with suppress(KeyboardInterrupt):
        asyncio.run(main(*sys.argv[1:]))
