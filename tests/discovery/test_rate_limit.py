"""How much may pass on a discovery link, by the account that both of its ends keep."""

from __future__ import annotations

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


def test_two_catalogs_fit_and_one_entry_more_does_not() -> None:
    bucket = TokenBucket(CONFIG, 0.0)
    assert bucket.spend(200, 200_000, 0.0)
    assert not bucket.spend(1, 0, 0.0)


@pytest.mark.parametrize(("entries", "size"), [(201, 0), (0, 200_001)])
def test_neither_entries_nor_their_bytes_may_be_too_many(entries: int, size: int) -> None:
    assert not TokenBucket(CONFIG, 0.0).spend(entries, size, 0.0)


def test_a_budget_recovers_up_to_where_it_began() -> None:
    bucket = TokenBucket(CONFIG, 0.0)
    bucket.spend(200, 200_000, 0.0)
    assert 0 < bucket.delay(0.0) < 0.01
    assert bucket.delay(0.5) == 0.0
    assert bucket.spend(100, 0, 0.5)
    assert not bucket.spend(201, 0, 1000.0)


def test_a_larger_catalog_that_is_renewed_faster_has_more() -> None:
    """All of its peers announce themselves in each interval, and all of that is honest news."""
    config = DiscoveryConfig(max_peers=50_000, announce_interval=10.0)
    bucket = TokenBucket(config, 0.0, SENDER_SHARE)
    for second in range(100):
        assert bucket.spend(5000, 5000 * 300, float(second))


def test_a_sender_that_waits_is_never_cut_off_however_late_its_messages_are() -> None:
    rng = random.Random(7)
    sender, receiver = TokenBucket(CONFIG, 0.0, SENDER_SHARE), TokenBucket(CONFIG, 0.0)
    now, in_flight, sent = 0.0, 0, 0
    while now < 60.0:
        while not sender.delay(now):
            sender.spend(1, 900, now)
            in_flight, sent = in_flight + 1, sent + 1
        if rng.random() < 0.1 or in_flight > 40:  # what was held up arrives together
            assert receiver.spend(in_flight, 900 * in_flight, now)
            in_flight = 0
        now += rng.uniform(0.0, 0.05)
    assert sent > 60 * 140


def test_of_each_peer_the_newest_news_wait_in_the_first_one_s_place() -> None:
    queue = UpdateQueue(CONFIG)
    for peer, updates in ((ONE, b"1"), (TWO, b"2"), (THREE, b"3"), (ONE, b"1 again")):
        queue.put(peer, updates)
    queue.put(TWO, DepartureMessage(b"departing"))
    assert drain(queue) == [b"1 again", DepartureMessage(b"departing"), b"3"]


@pytest.mark.parametrize("limits", [{"max_peers": 2}, {"max_bytes": 20}])
def test_no_more_than_a_catalog_waits(limits: dict[str, int]) -> None:
    """The oldest go: of those the next announcement comes first."""
    queue = UpdateQueue(DiscoveryConfig(**limits))
    for peer in (ONE, TWO, THREE):
        queue.put(peer, peer[:10])
    assert drain(queue) == [TWO[:10], THREE[:10]]
    queue.put(ONE, bytes(100))
    assert drain(queue) == [bytes(100)], "one always fits: it would never be told"
    queue.put(ONE, ONE[:10])
    queue.put(TWO, TWO[:10])
    assert len(queue) == 2, "what was taken does not count any more"
