"""Successive releases of item types, and an end of a stream that runs on any release of mosaik.

As a program, its arguments are the role, the name of a type and the address of the other node.
"""

import asyncio
import sys
from dataclasses import dataclass
from typing import Annotated

import mosaik
from mosaik import GroupKey, Network, Since

KEY = GroupKey.from_secret("the key of the streams whose types change")


@dataclass
class First:
    price: int


@dataclass
class Second:
    price: int
    note: Annotated[str, Since(2)] = ""


@dataclass
class Third:
    price: int
    note: Annotated[str, Since(2)] = ""
    is_urgent: Annotated[bool, Since(5)] = False


async def main(role: str, name: str, address: str) -> None:
    print(mosaik.__file__, flush=True)
    of = globals()[name]
    async with Network("releases", bootstrap=[address]) as node:
        if role == "producer":
            producer = node.streams().produce(of, name="orders", key=KEY)
            await producer.send(of(1))
            await asyncio.Future()
        builder = node.streams().consumer(of, name="orders", key=KEY)
        async for item in builder.on_gap(lambda gap: print("gap", gap.count, flush=True)).build():
            print(item, flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
