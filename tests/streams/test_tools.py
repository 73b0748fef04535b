"""Streams through the blocking API, the status and the metrics."""

import pytest
from prometheus_client import CollectorRegistry

from mosaik import blocking
from mosaik.errors import StreamClosed
from mosaik.monitoring.metrics import MetricsCollector
from mosaik.transport import MemoryHub
from tests.streams.support import KEY, Nodes, consumer_of, producer_of


def test_blocking_handles_send_receive_time_out_and_close() -> None:
    with blocking.Network("streams", transport=MemoryHub().bind) as node:
        streams = node.streams()
        producer = streams.producer(int, name="numbers", key=KEY).with_backpressure().build()
        with pytest.raises(TimeoutError):
            producer.when(timeout=0.01).subscribed()
        with streams.consume(int, name="numbers", key=KEY) as consumer:
            producer.when(timeout=20).subscribed(lambda it: it.minimum_of(1))
            with pytest.raises(TimeoutError):
                consumer.recv(timeout=0.01)
            producer.send(1)
            assert producer.try_send(2)
            producer.close(timeout=20)
            assert (consumer.recv(), next(consumer), consumer.try_recv()) == (1, 2, None)
        assert list(consumer) == []
        with pytest.raises(StreamClosed):
            producer.send(3)


async def test_status_and_metrics_sum_the_handles_of_a_stream(nodes: Nodes) -> None:
    node = await nodes.start()
    producer, consumers = producer_of(node).build(), [consumer_of(node).build() for _ in range(2)]
    await producer.when().subscribed().minimum_of(2)
    await producer.send(7)
    assert [await each.recv() for each in consumers] == [7, 7]
    status = await node.monitor().inspect()
    assert [(it.role, len(it.channels)) for it in status.streams] == [
        ("producer", 2),
        *[("consumer", 1)] * 2,
    ]
    registry = CollectorRegistry()
    registry.register(MetricsCollector(node.monitor()))
    for role, items in (("producer", 1), ("consumer", 2)):
        labels = {"stream": "numbers", "role": role}
        assert registry.get_sample_value("mosaik_stream_items_total", labels) == items
        assert registry.get_sample_value("mosaik_stream_channels", labels) == 2
