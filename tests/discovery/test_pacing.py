"""How much may pass on a discovery link, by the account that both of its ends keep."""

from __future__ import annotations

import random

import pytest

from mosaik.discovery import DiscoveryConfig
from mosaik.discovery.pacing import SENDERS_SHARE, Budget, News, Outbox
from mosaik.discovery.wire import Departure
from mosaik.primitives.ids import PeerId

CONFIG = DiscoveryConfig(max_peers=100, max_bytes=100_000)
ONE, TWO, THREE = (PeerId.from_bytes(bytes([n]) * 32) for n in range(3))


def taken(outbox: Outbox) -> list[News]:
    return [outbox.take() for _ in range(len(outbox))]


def test_two_catalogs_fit_and_one_entry_more_does_not() -> None:
    budget = Budget(CONFIG, 0.0)
    assert budget.spend(200, 200_000, 0.0)
    assert not budget.spend(1, 0, 0.0)


@pytest.mark.parametrize(("entries", "size"), [(201, 0), (0, 200_001)])
def test_neither_entries_nor_their_bytes_may_be_too_many(entries: int, size: int) -> None:
    assert not Budget(CONFIG, 0.0).spend(entries, size, 0.0)


def test_a_budget_recovers_up_to_where_it_began() -> None:
    budget = Budget(CONFIG, 0.0)
    budget.spend(200, 200_000, 0.0)
    assert 0 < budget.wait(0.0) < 0.01
    assert budget.wait(0.5) == 0.0
    assert budget.spend(100, 0, 0.5)
    assert not budget.spend(201, 0, 1000.0)


def test_a_larger_catalog_that_is_renewed_faster_has_more() -> None:
    """All of its peers announce themselves in each interval, and all of that is honest news."""
    config = DiscoveryConfig(max_peers=50_000, announce_interval=10.0)
    budget = Budget(config, 0.0, SENDERS_SHARE)
    for second in range(100):
        assert budget.spend(5000, 5000 * 300, float(second))


def test_a_sender_that_waits_is_never_cut_off_however_late_its_messages_are() -> None:
    chance = random.Random(7)
    sender, receiver = Budget(CONFIG, 0.0, SENDERS_SHARE), Budget(CONFIG, 0.0)
    now, under_way, sent = 0.0, 0, 0
    while now < 60.0:
        while not sender.wait(now):
            sender.spend(1, 900, now)
            under_way, sent = under_way + 1, sent + 1
        if chance.random() < 0.1 or under_way > 40:  # what was held up arrives together
            assert receiver.spend(under_way, 900 * under_way, now)
            under_way = 0
        now += chance.uniform(0.0, 0.05)
    assert sent > 60 * 140


def test_of_each_peer_the_newest_news_wait_in_the_first_one_s_place() -> None:
    outbox = Outbox(CONFIG)
    for peer, news in ((ONE, b"1"), (TWO, b"2"), (THREE, b"3"), (ONE, b"1 again")):
        outbox.put(peer, news)
    outbox.put(TWO, Departure(b"gone"))
    assert taken(outbox) == [b"1 again", Departure(b"gone"), b"3"]


@pytest.mark.parametrize("limits", [{"max_peers": 2}, {"max_bytes": 20}])
def test_no_more_than_a_catalog_waits(limits: dict[str, int]) -> None:
    """The oldest go: of those the next announcement comes first."""
    outbox = Outbox(DiscoveryConfig(**limits))
    for peer in (ONE, TWO, THREE):
        outbox.put(peer, peer[:10])
    assert taken(outbox) == [TWO[:10], THREE[:10]]
    outbox.put(ONE, bytes(100))
    assert taken(outbox) == [bytes(100)], "one always fits: it would never be told"
    outbox.put(ONE, ONE[:10])
    outbox.put(TWO, TWO[:10])
    assert len(outbox) == 2, "what was taken does not count any more"
