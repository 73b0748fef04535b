from random import Random
from uuid import uuid4

import pytest
from book import Order, OrderBook, Waiting

from mosaik.testing import Cluster, Recorder, check_machine


def never_crosses(book: OrderBook) -> bool:
    buys, sells = book.query(Waiting("buy")), book.query(Waiting("sell"))
    return all(buy.price < sell.price for buy in buys for sell in sells)


def test_generated_orders_never_cross_the_book() -> None:
    check_machine(OrderBook, invariant=never_crosses, examples=50)


@pytest.mark.mosaik(nodes=3, storage=["sqlite", "lmdb", "rocksdb"], machine="book:OrderBook")
async def test_no_order_is_lost_in_crashes(cluster: Cluster) -> None:
    recorder, random, open_quantity = Recorder(), Random(cluster.seed), 0
    async with cluster, cluster.client(timeout=60) as client:
        async with cluster.faults(count=3) as faults:
            while not faults.done:
                price, quantity = random.randint(95, 105), random.randint(1, 9)
                order = Order(uuid4(), "ann", random.choice(("buy", "sell")), price, quantity)
                fills = await recorder.execute(client, order)
                open_quantity += order.quantity - 2 * sum(fill.quantity for fill in fills)
        await cluster.assert_consistent(recorder)
        waiting = await client.query(Waiting("buy")) + await client.query(Waiting("sell"))
        assert sum(order.quantity for order in waiting) == open_quantity
