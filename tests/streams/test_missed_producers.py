"""A consumer is told when it may have missed a producer altogether, and otherwise is not."""

import logging

import pytest

from mosaik import Network
from mosaik.discovery.discovery import DiscoveryService
from mosaik.primitives.peer import SecretKey
from mosaik.streams import Gap
from tests.streams.support import Nodes, Reader, consumer_of, producer_of
from tests.waiting import leave_time, until


async def produce_once(node: Network, number: int) -> None:
    producer = producer_of(node).build()
    await producer.send(number)
    await producer.close()


async def test_consecutive_producers_leave_no_gap(nodes: Nodes) -> None:
    home, other = await nodes.pair()
    await producer_of(other).build().close()
    await leave_time(0.05)
    reader = Reader(consumer_of(home))
    for number, node in enumerate([other, other, other, home, home]):
        await produce_once(node, number)
    await other.close()
    await produce_once(await nodes.start(), 5)
    await reader.read_to(6)
    assert reader.gaps == []


async def test_restart_of_the_producers_node_is_a_gap(nodes: Nodes) -> None:
    reader = Reader(consumer_of(await nodes.start()))
    secret = SecretKey.generate()
    for number in range(2):
        node = await nodes.start(identity=secret)
        await produce_once(node, number)
        await node.close()
    await reader.read_to(2)
    assert reader.gaps == [Gap(secret.peer, 0, is_exact=False)]


async def test_restart_of_a_producer_that_closed_in_order_draws_no_warning(
    nodes: Nodes, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "mosaik.streams")
    consumer, secret = consumer_of(await nodes.start()).build(), SecretKey.generate()
    for number in range(2):
        node = await nodes.start(identity=secret)
        await produce_once(node, number)
        assert await consumer.recv() == number
        await node.close()
    assert "continues with a new producer" in caplog.text
    assert "missed" not in caplog.text


async def test_gap_of_unknown_size_is_logged_without_a_count(
    nodes: Nodes, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    home, other = await nodes.pair()
    consumer = consumer_of(home).build()
    monkeypatch.setattr(DiscoveryService, "rejoins", 1)  # As after it had lost all its peers.
    await produce_once(other, 0)
    assert await consumer.recv() == 0
    assert "may have missed items" in caplog.text


@pytest.mark.parametrize("loses_links", [False, True])
async def test_node_that_comes_and_goes_while_the_consumer_is_away_is_a_gap(
    nodes: Nodes, loses_links: bool
) -> None:
    seed, home = await nodes.pair()
    healthy = Reader(consumer_of(seed))
    away = Reader(consumer_of(home))
    uninterested = Reader(consumer_of(home).require(lambda _: False))
    await until(lambda: home.discovery().catalog().get(seed.peer))
    nodes.hub.isolate(home.peer)
    if loses_links:
        for link in list(nodes.hub.links):
            link.abort()
    secret = SecretKey.generate()
    peer = secret.peer
    nodes.hub.separate(home.peer, peer)
    visitor = await nodes.start(identity=secret)
    await produce_once(visitor, 0)
    await visitor.close()
    await healthy.read_to(1)
    await until(lambda: not seed.discovery().catalog().get(peer))
    nodes.hub.heal()
    await until(lambda: away.drain() or away.gaps)
    assert away.gaps == [Gap(home.peer if loses_links else peer, 0, is_exact=False)]
    uninterested.drain()
    assert peer not in [gap.producer for gap in uninterested.gaps]
