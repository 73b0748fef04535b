"""The token bucket and the send queue of a gossip link."""

import random

import pytest

from mosaik.discovery import DiscoveryConfig
from mosaik.discovery.rate_limit import SENDER_SHARE, TokenBucket, Update, UpdateQueue
from mosaik.discovery.wire import DepartureMessage
from mosaik.primitives.ids import PeerId

CONFIG = DiscoveryConfig(max_peers=100, max_bytes=100_000)
ONE, TWO, THREE = (PeerId.from_bytes(bytes([n]) * 32) for n in range(3))


def drain(queue: UpdateQueue) -> list[Update]:
    return [queue.pop() for _ in range(len(queue))]


def test_bucket_allows_burst_of_exactly_two_catalogs() -> None:
    bucket = TokenBucket(CONFIG, 0.0)
    assert bucket.spend(200, 200_000, 0.0)
    assert not bucket.spend(1, 0, 0.0)


@pytest.mark.parametrize(("entries", "size"), [(201, 0), (0, 200_001)])
def test_bucket_limits_both_entries_and_bytes(entries: int, size: int) -> None:
    assert not TokenBucket(CONFIG, 0.0).spend(entries, size, 0.0)


def test_bucket_refills_up_to_capacity() -> None:
    bucket = TokenBucket(CONFIG, 0.0)
    bucket.spend(200, 200_000, 0.0)
    assert 0 < bucket.delay(0.0) < 0.01
    assert bucket.delay(0.5) == 0.0
    assert bucket.spend(100, 0, 0.5)
    assert not bucket.spend(201, 0, 1000.0)


def test_rate_scales_with_catalog_size_and_announce_interval() -> None:
    """Every peer legitimately announces itself once per interval."""
    config = DiscoveryConfig(max_peers=50_000, announce_interval=10.0)
    bucket = TokenBucket(config, 0.0, SENDER_SHARE)
    for second in range(100):
        assert bucket.spend(5000, 5000 * 300, float(second))


def test_paced_sender_stays_within_receiver_limit_despite_delays() -> None:
    rng = random.Random(7)
    sender, receiver = TokenBucket(CONFIG, 0.0, SENDER_SHARE), TokenBucket(CONFIG, 0.0)
    now, in_flight, sent = 0.0, 0, 0
    while now < 60.0:
        while not sender.delay(now):
            sender.spend(1, 900, now)
            in_flight, sent = in_flight + 1, sent + 1
        if rng.random() < 0.1 or in_flight > 40:  # delayed messages arrive in a burst
            assert receiver.spend(in_flight, 900 * in_flight, now)
            in_flight = 0
        now += rng.uniform(0.0, 0.05)
    assert sent > 60 * 140


def test_queue_replaces_update_in_place() -> None:
    queue = UpdateQueue(CONFIG)
    for peer, update in ((ONE, b"1"), (TWO, b"2"), (THREE, b"3"), (ONE, b"1 again")):
        queue.put(peer, update)
    queue.put(TWO, DepartureMessage(b"gone"))
    assert drain(queue) == [b"1 again", DepartureMessage(b"gone"), b"3"]


@pytest.mark.parametrize("limits", [{"max_peers": 2}, {"max_bytes": 20}])
def test_queue_holds_at_most_one_catalog(limits: dict[str, int]) -> None:
    """The oldest updates are dropped, because their peers will be the first to announce again."""
    queue = UpdateQueue(DiscoveryConfig(**limits))
    for peer in (ONE, TWO, THREE):
        queue.put(peer, peer[:10])
    assert drain(queue) == [TWO[:10], THREE[:10]]
    queue.put(ONE, bytes(100))
    assert drain(queue) == [bytes(100)], (
        "a single oversized update is kept, or it would never be sent"
    )
    queue.put(ONE, ONE[:10])
    queue.put(TWO, TWO[:10])
    assert len(queue) == 2, "removed updates no longer count towards the size"
