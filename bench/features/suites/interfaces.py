"""The same small and large calls through each way to reach a group."""

import asyncio
from collections.abc import Iterator
from itertools import islice
from types import GenericAlias
from typing import Any
from uuid import uuid4

from bench.features.member import KEY, NETWORK, RoundTrip, builder, echo, one_member
from bench.features.orders import Orders, fields_of, new_orders
from bench.features.row import Row, Rows, same, settled
from bench.features.suites.records import ModelOrder
from bench.features.twins import codec
from mosaik import Client, Machine, Network, blocking, command, query
from mosaik.machines import Counter
from mosaik.web import Member


class Shop(Orders, name="shop"):
    models: dict[int, ModelOrder] = {}

    @command
    def put_models(self, models: list[ModelOrder]) -> None:
        for model in models:
            self.models[model.id] = model

    @query
    def first_models(self, count: int) -> list[ModelOrder]:
        return list(islice(self.models.values(), count))


class Tally(Machine, name="tally"):
    total: int = 0

    @command
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total


def _calls(
    name: str, handle: Any, round_trip: RoundTrip, records: list[Any], *, keyed: bool = False
) -> Iterator[Row]:
    """Yield a write of the records, which changes each of them, and a read."""
    is_model = isinstance(records[0], ModelOrder)
    put: Any = Shop.put_models if is_model else Shop.put_many
    first: Any = Shop.first_models if is_model else Shop.first
    encode, decode = codec(GenericAlias(list, records[0].__class__))
    size = f"{len(records)}{'-models' * is_model}"
    kept: dict[int, Any] = {}

    def changed() -> list[Any]:
        for record in records:
            record.cents += 1
        return records

    def write() -> object:
        return handle.execute(put(changed()), **{"idempotency_key": str(uuid4())} if keyed else {})

    def read() -> object:
        return handle.query(first(len(records)))

    async def copy() -> Any:
        return decode(await round_trip(encode(records)))

    async def copy_and_keep() -> None:
        changed()
        kept.update((it.id, it) for it in await copy())

    async def was_written(*_: object) -> bool:
        # The baseline has changed the records once more.
        ours = {it.id: it.cents + 1 for it in await settled(read())}
        return same(ours, {it.id: it.cents for it in kept.values()})

    def store() -> object:
        return handle.execute(put(records))

    against = "Pydantic, socket" if is_model else "msgspec, socket"
    verb = "keyed-write" if keyed else "write"
    yield Row(f"{name}-{verb}-{size}", write, copy_and_keep, against, was_written)
    if not keyed:
        yield Row(f"{name}-read-{size}", read, copy, against, prepare=store)


async def rows() -> Rows:
    reach: dict[str, Any] = {"key": KEY.issue("bench", role="write")}
    small, large = new_orders(1), new_orders(1000)
    models = [ModelOrder(**fields_of(number)) for number in range(1000)]

    async def connect() -> object:
        async with Client(NETWORK, machine=Shop(), **reach) as client:
            return len(await client.query(Shop.first(1)))

    async def connect_socket() -> object:
        async with echo() as other:
            return len(await other(b"?"))

    async with echo() as trip:
        async with Network(NETWORK) as network, builder(network, Shop()).join() as group:
            await group.execute(Shop.put_many(small))
            reach["bootstrap"], member = network.addresses, Member(Shop)
            member.group = group
            async with member.lifespan(), Client(NETWORK, machine=Shop(), **reach) as client:
                for row in (
                    *_calls("group", group, trip, small),
                    *_calls("group", group, trip, large),
                    *_calls("web-member", member.group, trip, small),
                    *_calls("client", client, trip, small),
                    *_calls("client", client, trip, small, keyed=True),
                    *_calls("client", client, trip, large),
                    *_calls("client", client, trip, models),
                ):
                    yield row
            yield Row("client-connect", connect, connect_socket, "socket without TLS")

        with blocking.Network(NETWORK) as threaded, builder(threaded, Shop()).join() as group:
            reach["bootstrap"] = threaded.addresses
            with blocking.Client(NETWORK, machine=Shop(), **reach) as caller:
                for name, handle in ("blocking", group), ("blocking-client", caller):
                    for row in (
                        *_calls(name, handle, trip, small),
                        *_calls(name, handle, trip, large),
                    ):
                        yield row

    async def add(group: Any, call: Any) -> object:
        return (await asyncio.gather(*(group.execute(call(1)) for _ in range(256))))[-1].result

    async with one_member(Tally()) as ours, one_member(Counter()) as theirs:
        sides = lambda: add(ours, Tally.add), lambda: add(theirs, Counter.Increment)
        yield Row("machine-256-writes", *sides, "a plain StateMachine")
