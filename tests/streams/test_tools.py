"""Streams in the status and the metrics."""

from __future__ import annotations

from prometheus_client import CollectorRegistry

from mosaik.monitoring.metrics import MetricsCollector
from tests.streams.support import Nodes, consumer_of, producer_of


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
