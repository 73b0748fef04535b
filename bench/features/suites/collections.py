"""The replicated collections, beside plain containers of encoded items."""

import heapq
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any, Final

import msgspec

from bench.features.member import ALONE, KEY, NETWORK
from bench.features.orders import Order, new_orders
from bench.features.row import Row, Rows, same
from mosaik import Network
from mosaik.collections import Dict, PriorityQueue, Set, Vec

_SIZE: Final = 20_000


async def rows() -> Rows:
    orders, users = new_orders(_SIZE), [f"user{number}" for number in range(_SIZE)]
    encode, decode = msgspec.msgpack.encode, msgspec.msgpack.Decoder(Order).decode
    cells, names = [*map(encode, orders)], {*map(encode, users)}
    table = dict(enumerate(cells))
    heap = sorted((it.cents, it.id, encode(it)) for it in orders)
    options: dict[str, Any] = {"key": KEY, "consensus": ALONE}
    async with (
        Network(NETWORK) as network,
        Dict.writer(network, "dict", int, Order, **options) as by_id,
        Vec.writer(network, "vec", Order, **options) as vec,
        Set.writer(network, "set", str, **options) as members,
        PriorityQueue.writer(network, "queue", int, int, Order, **options) as queue,
    ):
        await by_id.extend(enumerate(orders))
        await vec.extend(orders)
        await members.extend(users)
        await queue.extend((it.cents, it.id, it) for it in orders)
        ours, theirs, some = count(_SIZE, 1000), count(_SIZE, 1000), orders[:1000]

        async def written[T](change: Callable[[], T]) -> T:
            await members.insert("user1")  # A baseline pays for the smallest write.
            return change()

        async def push_and_pop() -> object:
            await queue.insert(-1, -1, orders[7])
            return await queue.pop_min()

        async def plain_push_and_pop() -> object:
            await written(lambda: heapq.heappush(heap, (-1, -1, encode(orders[7]))))
            priority, key, cell = await written(lambda: heapq.heappop(heap))
            return priority, key, decode(cell)

        def was_extended(*_: object) -> bool:
            return same(by_id[_SIZE + 999], decode(table[_SIZE + 999]))

        row = partial(Row, against="plain container of msgspec bytes")
        yield row(
            "dict-get-1000",
            lambda: [by_id[number] for number in range(1000)],
            lambda: [decode(table[number]) for number in range(1000)],
        )
        yield row("dict-values", lambda: [*by_id.values()], lambda: [*map(decode, table.values())])
        yield row(
            "dict-extend-1000",
            lambda: by_id.extend(enumerate(some, next(ours))),
            lambda: written(lambda: table.update(enumerate(map(encode, some), next(theirs)))),
            check=was_extended,
        )
        yield row("vec-iterate", lambda: [*vec], lambda: [*map(decode, cells)])
        yield row("vec-last-10", lambda: [*vec[-10:]], lambda: [*map(decode, cells[-10:])])
        yield row(
            "set-contains-1000",
            lambda: sum(user in members for user in users[:1000]),
            lambda: sum(encode(user) in names for user in users[:1000]),
        )
        yield row("queue-push-pop", push_and_pop, plain_push_and_pop)
