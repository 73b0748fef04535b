"""Order, gaps, bounds and the end of a stream."""

import asyncio
import time
from dataclasses import dataclass
from typing import Any

import pytest

from mosaik import Digest
from mosaik.errors import CodecError, ConfigError, FrameTooLarge, NetworkError, StreamClosed
from mosaik.primitives.peer import SecretKey
from mosaik.streams import Consumer, Gap, Producer, endpoint, publisher, wire
from tests.streams.support import KEY, Nodes, Reader, Tick, consumer_of, producer_of
from tests.waiting import leave_time, turns, until


async def send_range(producer: Producer[int], start: int, end: int) -> None:
    for number in range(start, end):
        await producer.send(number)


async def test_consumer_merges_producers_and_keeps_the_order_of_each(nodes: Nodes) -> None:
    first, second = await nodes.pair()
    consumer = consumer_of(second).build()
    remote, own = producer_of(first).build(), producer_of(second).build()
    await asyncio.gather(send_range(remote, 0, 3000), send_range(own, 3000, 6000))
    received = [await consumer.recv() for _ in range(6000)]
    assert [it for it in received if it < 3000] == list(range(3000))
    assert [it for it in received if it >= 3000] == list(range(3000, 6000))
    assert [it.items for it in consumer.producers()] == [3000, 3000]
    assert (consumer.stats().items, consumer.stats().size) == (
        6000,
        remote.stats().size + own.stats().size,
    )


async def test_send_ignores_later_changes_and_refuses_bad_items(nodes: Nodes) -> None:
    first, second = await nodes.pair()
    producer: Producer[Any] = first.streams().produce(Tick, name="ticks", key=KEY)
    consumer = second.streams().consume(Tick, name="ticks", key=KEY)
    tick = Tick("EURUSD", [1.0])
    await producer.send(tick)
    tick.prices.append(2.0)
    for bad in ("text", object(), Tick("EURUSD", ["1"])):  # type: ignore[list-item]
        with pytest.raises(CodecError):
            await producer.send(bad)
    with pytest.raises(FrameTooLarge):
        producer.try_send(Tick("x" * wire.MAX_ITEM, []))
    largest = Tick("x" * (wire.MAX_ITEM - 100), [])
    await producer.send(largest)
    assert [await consumer.recv(), await consumer.recv()] == [Tick("EURUSD", [1.0]), largest]


@dataclass
class Bid:
    price: int


@dataclass
class Ask:
    price: int


async def test_union_of_dataclasses_keeps_each_class(nodes: Nodes) -> None:
    streams = (await nodes.start()).streams()
    producer: Producer[Bid | Ask] = streams.produce(Bid | Ask, name="book", public=True)
    consumer: Consumer[Bid | Ask] = streams.consume(Bid | Ask, name="book", public=True)
    await producer.send(Bid(1))
    await producer.send(Ask(2))
    assert [await consumer.recv(), await consumer.recv()] == [Bid(1), Ask(2)]


@pytest.mark.slow_variants
@pytest.mark.parametrize(("items", "size"), [(100, 2**20), (2**20, 300)])
async def test_idle_consumer_is_bounded_gets_exact_gaps_and_slows_no_other(
    nodes: Nodes, items: int, size: int
) -> None:
    first, second = await nodes.pair()
    producer = producer_of(first).with_buffer_size(items, max_bytes=size).build()
    idle = Reader(consumer_of(second).with_buffer_size(items, max_bytes=size))
    fast = Reader(consumer_of(second))

    def idle_knows_of_all_items() -> bool:
        (channel,) = idle.consumer.producers()
        return channel.items + channel.missed + channel.lag == producer.stats().items

    await producer.when().subscribed().minimum_of(2)
    for start in range(0, 3000, 50):
        if start == 2950:  # A heartbeat reports a part of the gap, and the rest must join it.
            await until(idle_knows_of_all_items)
        await send_range(producer, start, start + 50)
        await fast.read_to(start + 50)
    await until(idle_knows_of_all_items)
    assert idle.consumer.stats().missed == producer.stats().missed > 2000
    assert max(producer.stats().buffered, idle.consumer.stats().buffered) < 500
    await idle.read_to(3000)
    assert (len(idle.gaps), fast.gaps) == (1, [])
    assert producer.stats().missed == idle.consumer.stats().missed == idle.gaps[0].count


async def test_backpressure_waits_for_the_slowest_and_loses_nothing(nodes: Nodes) -> None:
    first, second = await nodes.pair()
    producer = producer_of(first).with_buffer_size(10).with_backpressure().build()
    reader = Reader(consumer_of(second).with_buffer_size(10))
    sending = asyncio.create_task(send_range(producer, 0, 1000))
    await until(lambda: producer.stats().items > 20)
    await leave_time(0.05)
    assert producer.stats().items <= 40
    assert not producer.try_send(-1)
    await reader.read_to(1000)
    await sending
    assert reader.gaps == []


async def test_backpressure_ends_when_the_slow_consumer_goes_silent(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = await nodes.pair()
    builder = producer_of(first).with_buffer_size(10).with_backpressure()
    producer = builder.online_when(lambda it: it.minimum_of(0)).build()
    reader = Reader(consumer_of(second).with_buffer_size(10))
    await reader.consumer.when().subscribed()
    nodes.hub.isolate(second.peer)
    monkeypatch.setattr(endpoint, "MAX_SILENT", 3)
    await send_range(producer, 0, 1000)
    await reader.consumer.when().unsubscribed()
    nodes.hub.heal()
    await reader.read_to(1000)
    assert [gap.is_exact for gap in reader.gaps] == [True]


@pytest.mark.parametrize(("buffer", "missed"), [(1000, 0), (100, 400)])
async def test_reconnection_resumes_and_counts_what_the_buffer_dropped(
    nodes: Nodes, buffer: int, missed: int
) -> None:
    first, second = await nodes.pair()
    builder = producer_of(first).with_buffer_size(buffer)
    producer = builder.online_when(lambda it: it.minimum_of(0)).build()
    reader = Reader(consumer_of(second))
    await producer.when().subscribed()
    await send_range(producer, 0, 100)
    await reader.read_to(100)
    nodes.hub.isolate(second.peer)
    assert all(map(producer.try_send, range(100, 600)))
    await turns(3)
    nodes.cut_channels(first.peer)
    nodes.hub.heal()
    await reader.read_to(600)
    assert reader.gaps == ([Gap(first.peer, missed)] if missed else [])


async def test_killed_producer_and_its_restart_leave_inexact_gaps(nodes: Nodes) -> None:
    secret = SecretKey.generate()
    home, first = await nodes.start(), await nodes.start(identity=secret)
    reader, producer = Reader(consumer_of(home)), producer_of(first).build()
    await send_range(producer, 0, 10)
    await reader.read_to(10)
    nodes.hub.crash(first.peer)
    unknown = Gap(secret.peer, 0, is_exact=False)
    await until(lambda: reader.drain() and unknown in reader.gaps)
    await first.close()
    builder = producer_of(await nodes.start(identity=secret))
    producer = builder.online_when(lambda it: it.minimum_of(0)).build()
    await send_range(producer, 10, 20)  # before the consumer is back
    await reader.read_to(20)
    # One is for the kill, and one for the runs that may lie between the two known ones.
    assert [gap for gap in reader.gaps if gap.producer == secret.peer] == [unknown, unknown]


async def test_waiting_consumer_gets_what_a_new_producer_sent_before_it_connected(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = await nodes.pair()
    admitted = set[bytes]()
    waiting = Reader(consumer_of(second).require(lambda it: it.peer in admitted))
    subscriber = waiting.consumer._subscriber
    monkeypatch.setattr(subscriber, "built_at", subscriber.built_at - 60)  # beyond any handshake
    async with consumer_of(first).build(), producer_of(first).build() as producer:
        await send_range(producer, 0, 10)
        await producer.flush()
        admitted.add(first.peer)
        late = consumer_of(second).build()
        await producer.when().subscribed().minimum_of(3)
        await producer.send(10)
        await waiting.read_to(11)
        assert (waiting.gaps, await late.recv()) == ([], 10)


async def test_flush_waits_until_the_consumer_has_everything(nodes: Nodes) -> None:
    first, second = await nodes.pair()
    producer, reader = producer_of(first).build(), Reader(consumer_of(second))
    await producer.when().subscribed()
    nodes.hub.isolate(second.peer)
    await send_range(producer, 0, 100)
    flushing = asyncio.create_task(producer.flush())
    await leave_time(0.05)
    assert not flushing.done()
    nodes.hub.heal()
    await flushing
    assert reader.drain() == 100


async def test_close_withdraws_the_stream_and_reports_the_unsent_rest(nodes: Nodes) -> None:
    first, second = await nodes.pair()
    producer, reader = producer_of(first).build(), Reader(consumer_of(second).with_buffer_size(10))
    for number in range(100):
        await producer.send(number)
        await turns()
    await producer.close(timeout=0.01)
    await until(lambda: not reader.consumer.producers())
    await until(lambda: not any(it.entry.streams for it in second.discovery().catalog().iter()))
    assert (reader.drain(), reader.gaps) == (100, [Gap(first.peer, 90)])
    with pytest.raises(StreamClosed):
        await producer.send(1)
    await producer_of(first).build().send(100)  # It is dropped at once, which flushes it.
    await reader.read_to(101)


async def test_closing_the_node_flushes_and_ends_every_wait(nodes: Nodes) -> None:
    first, second = await nodes.pair()
    producer, reader = producer_of(first).build(), Reader(consumer_of(second))
    lonely = first.streams().produce(int, name="lonely", key=KEY)
    quiet = first.streams().consume(int, name="quiet", key=KEY)
    waits = asyncio.gather(
        lonely.send(1),
        quiet.recv(),
        quiet.when().subscribed(),
        anext(quiet),
        return_exceptions=True,
    )
    builder = consumer_of(first)
    await send_range(producer, 0, 100)
    await first.close()
    assert (reader.drain(), reader.gaps) == (100, [])
    assert [type(it) for it in await waits] == [*[StreamClosed] * 3, StopAsyncIteration]
    with pytest.raises(NetworkError, match="closed"):
        builder.build()


async def test_dropped_consumer_closes_its_channel(nodes: Nodes) -> None:
    first, second = await nodes.pair()
    producer, consumer = producer_of(first).build(), consumer_of(second).build()
    await producer.when().online()
    del consumer
    await producer.when().offline()
    assert not producer.try_send(1)
    assert second.streams().stats() == ()


async def test_cancelled_recv_loses_nothing(nodes: Nodes) -> None:
    first, second = await nodes.pair()
    producer, consumer = producer_of(first).build(), consumer_of(second).build()
    for number in range(8):
        receiving = asyncio.create_task(consumer.recv())
        await producer.send(number)
        await turns(number)
        assert await (consumer.recv() if receiving.cancel() else receiving) == number


async def test_tight_loops_let_the_event_loop_run(nodes: Nodes) -> None:
    first, second = await nodes.pair()
    producer, consumer = producer_of(first).build(), consumer_of(second).build()
    await producer.when().online()
    loop = asyncio.get_running_loop()
    for step in (lambda: producer.send(1), consumer.recv, lambda: anext(consumer)):
        await send_range(producer, 0, 10)
        await producer.flush()
        await step()
        heartbeat = asyncio.Event()
        loop.call_soon(heartbeat.set)
        time.sleep(2 * endpoint.SLICE)  # the application's work on one item
        await step()
        assert heartbeat.is_set()


async def test_conditions_follow_channels_and_tags(nodes: Nodes) -> None:
    first, second = await nodes.pair()
    archive = Digest("archive")
    producer = (
        producer_of(first)
        .online_when(lambda it: it.with_predicate(lambda peer: archive in peer.tags))
        .build()
    )
    consumer = consumer_of(second).build()
    assert consumer.is_online
    await producer.when().subscribed()
    assert not producer.is_online
    assert producer.when().subscribed().minimum_of(2).unmet().is_condition_met()
    sending = asyncio.create_task(producer.send(1))
    second.discovery().add_tags(archive)
    await sending
    assert await consumer.recv() == 1


async def test_consumer_beyond_the_maximum_waits_for_a_free_place(nodes: Nodes) -> None:
    first, second = await nodes.pair()
    producer, early = producer_of(first).with_max_consumers(1).build(), consumer_of(second).build()
    await producer.when().subscribed()
    late = consumer_of(second).build()
    await until(lambda: "maximum of 1 consumers" in late.producers()[0].error)
    await early.close()
    await late.when().subscribed()


async def test_mistakes_raise_config_errors_with_a_remedy(nodes: Nodes) -> None:
    node = await nodes.start()
    streams, producer = node.streams(), producer_of(node).build()
    wrong: Any = "secret"
    for mistake, remedy in (
        (lambda: streams.produce(int, name="a"), "public=True"),
        (lambda: streams.produce(int, name="a", key=KEY, public=True), "either"),
        (lambda: streams.produce(int, name="a b", key=KEY), "characters"),
        (lambda: streams.consume(int, name="a", key=wrong), "GroupKey"),
        (lambda: streams.consume(int, name="a", key=KEY.issue("web", role="read")), "credential"),  # type: ignore[arg-type]
        (lambda: streams.produce(str, name=producer.name, key=KEY), "already produces"),
        (lambda: producer_of(node).with_buffer_size(0), "positive"),
        (lambda: producer_of(node).require_ticket(wrong), "validator"),
    ):
        with pytest.raises(ConfigError, match=remedy):
            mistake()
    with pytest.raises(ConfigError, match="outside the event loop"):
        await asyncio.to_thread(consumer_of(node).build().try_recv)


async def test_large_items_for_many_consumers_are_spread_over_turns_without_gaps(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(publisher, "_BYTES_PER_TURN", 3 * wire.BATCH_BYTES)
    node = await nodes.start()
    builder = node.streams().producer(bytes, name="blobs", key=KEY)
    producer = builder.with_buffer_size(2).build()
    consumers = [node.streams().consume(bytes, name="blobs", key=KEY) for _ in range(12)]
    await producer.when().subscribed().minimum_of(12)
    items = [bytes([number]) * wire.BATCH_BYTES for number in range(6)]

    async def send() -> None:
        for item in items:
            await producer.send(item)

    sending, sent = asyncio.create_task(send()), 0
    while sent < len(items) * len(consumers):
        await asyncio.sleep(0)
        before, sent = sent, sum(each.position for each in producer._publisher._outlets)
        assert sent - before <= 6  # This task's turn can overlap two of the producer's.
    await sending
    for consumer in consumers:
        assert [await consumer.recv() for _ in items] == items
