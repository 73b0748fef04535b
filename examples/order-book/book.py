"""An order book that matches by price, and by time of arrival within one price."""

from bisect import insort
from collections.abc import Iterable, Sequence
from typing import Annotated, Literal
from uuid import UUID

from msgspec import Meta, Struct, msgpack, structs

from mosaik import Digest
from mosaik.machines import ApplyContext, Command, Query, StateMachine, copies_state

Side = Literal["buy", "sell"]
Positive = Annotated[int, Meta(gt=0)]


class Fill(Struct, frozen=True, tag=True):
    """A trade between the maker, whose order was waiting, and the taker, whose order has arrived."""

    maker: str
    taker: str
    price: int
    quantity: int


class Order(Struct, Command[list[Fill]], frozen=True, tag=True):
    """An offer to trade at this price or a better one. It is both a stream's item and a command."""

    id: UUID
    trader: str
    side: Side
    price: Positive
    quantity: Positive


class Waiting(Struct, Query[list[Order]], frozen=True):
    """Asks for the open orders of one side, in the order in which they will trade."""

    side: Side


def rank(order: Order) -> int:
    """Return a number that is lower for a more generous price."""
    return -order.price if order.side == "buy" else order.price


class OrderBook(StateMachine[Order, Waiting, Sequence[Fill | Order]]):
    """Keeps a queue of open orders for each side."""

    command_type = Order
    query_type = Waiting
    result_type = list[Fill | Order]

    def __init__(self) -> None:
        self.reset()

    def signature(self) -> Digest:
        return Digest("example.OrderBook")

    def reset(self) -> None:
        self.queues: dict[Side, list[Order]] = {"buy": [], "sell": []}

    def apply(self, command: Order, context: ApplyContext) -> list[Fill]:
        offers = self.queues["sell" if command.side == "buy" else "buy"]
        fills: list[Fill] = []
        left = command.quantity
        while left and offers and rank(offers[0]) <= -rank(command):
            best = offers.pop(0)
            traded = min(left, best.quantity)
            fills.append(Fill(best.trader, command.trader, best.price, traded))
            left -= traded
            if traded < best.quantity:
                offers.insert(0, structs.replace(best, quantity=best.quantity - traded))
        if left:
            insort(self.queues[command.side], structs.replace(command, quantity=left), key=rank)
        return fills

    def query(self, query: Waiting) -> list[Order]:
        return self.queues[query.side]

    @copies_state
    def snapshot(self) -> Iterable[bytes]:
        # Commands continue after the first yield, so copy both queues before it.
        for queue in [list(queue) for queue in self.queues.values()]:
            yield msgpack.encode(queue)

    def restore(self, chunks: Iterable[bytes]) -> None:
        buys, sells = (msgpack.decode(chunk, type=list[Order]) for chunk in chunks)
        self.queues = {"buy": buys, "sell": sells}
