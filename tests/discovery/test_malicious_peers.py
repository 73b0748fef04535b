"""Discovery under attack by a peer of the same network: forgeries, floods and stalls."""

import asyncio
import time
from collections.abc import Iterator
from functools import partial
from itertools import pairwise
from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

import pytest

from mosaik.discovery import (
    Catalog,
    address_book,
    dialer,
    gossip,
    gossip_peer,
    wire,
)
from mosaik.discovery.rate_limit import TokenBucket
from mosaik.discovery.wire import CatalogEnd, DepartureMessage, Entries, Pull, SignedDeparture
from mosaik.primitives import peer as peers
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import PeerEntry, PeerVersion, SecretKey, SignedPeerEntry
from mosaik.transport import CloseReason
from mosaik.transport.memory import MemoryLink
from tests.waiting import leave_time, turns, until

if TYPE_CHECKING:
    from tests.discovery.conftest import Attacker, Net, Node

NETWORK = Digest("tests")


def forged(victim: PeerEntry, forger: SecretKey, **changes: object) -> bytes:
    """Return a newer version of the victim's entry, signed with the forger's key."""
    entry = victim.revised(victim.version.update_ms + 1, **changes)
    encoded = entry._encode()
    signature = forger.sign(peers._ENTRY_CONTEXT + encoded)
    return peers._wire_signed.encode(peers._WireSigned(encoded, signature))


@pytest.fixture
async def attacker(net: Net) -> Attacker:
    from tests.discovery.conftest import (
        Attacker,  # a conftest is not imported as a package everywhere
    )

    return Attacker(net)


async def test_forged_entry_is_rejected_and_closes_link(net: Net, attacker: Attacker) -> None:
    one, two = await net.full(2)
    await attacker.dial(one)
    attacker.send(
        Entries((forged(two.discovery.me(), attacker.secret, groups=frozenset({NETWORK})),))
    )
    code, reason, _ = await attacker.close_future
    assert code == CloseReason.PROTOCOL_VIOLATION
    assert "was not signed by that peer" in reason
    entry = one.discovery.catalog().get(two.peer)
    assert entry is not None
    assert entry.groups == frozenset()


async def test_entries_after_forgery_are_discarded(net: Net, attacker: Attacker) -> None:
    one, two = await net.full(2)
    other = SecretKey.generate()
    version = PeerVersion(net.clock.ms, net.clock.ms)
    good = PeerEntry(network=NETWORK, version=version, peer=other.peer).sign(other)
    await attacker.dial(one)
    attacker.send(Entries((forged(two.discovery.me(), attacker.secret), good.raw)))
    await attacker.close_future
    await leave_time(0.01)
    assert other.peer not in one.discovery.catalog()


@pytest.mark.parametrize(
    "junk", [b"", b"\xc1", b"\x93\x09\x01\x02", b"\x92\x01\x91\xc4\x01x", bytes(999)]
)
async def test_malformed_message_closes_only_that_link(
    net: Net, attacker: Attacker, junk: bytes
) -> None:
    one, two = await net.full(2)
    await attacker.dial(one)
    attacker.link.send(junk)
    assert (await attacker.close_future)[0] == CloseReason.PROTOCOL_VIOLATION
    two.discovery.add_groups(NETWORK)
    await until(lambda: one.discovery.catalog().members(NETWORK))


async def test_oversized_message_closes_link(net: Net, attacker: Attacker) -> None:
    (one,) = await net.full(1)
    await attacker.dial(one)
    attacker.link.send(bytes(wire.codec.limit + 1))
    code, reason, _ = await attacker.close_future
    assert code == CloseReason.PROTOCOL_VIOLATION
    assert f"the limit is {wire.codec.limit}" in reason


async def test_gossip_sets_frame_limit_on_link(
    net: Net, attacker: Attacker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Partial messages use memory, so a link must not buffer more than one message of maximum size."""
    limits: list[int] = []

    def limit(link: MemoryLink, size: int) -> None:
        limits.append(size)

    monkeypatch.setattr(MemoryLink, "limit_frames", limit)
    (one,) = await net.full(1)
    await attacker.dial(one)
    assert limits == [wire.codec.limit]


async def test_entry_of_other_network_closes_link(net: Net, attacker: Attacker) -> None:
    (one,) = await net.full(1)
    await attacker.dial(one)
    attacker.send(Entries((attacker.signed(network=Digest("elsewhere")).raw,)))
    assert (await attacker.close_future)[0] == CloseReason.PROTOCOL_VIOLATION
    assert len(one.discovery.catalog()) == 0


async def test_replayed_old_entry_is_ignored(net: Net, attacker: Attacker) -> None:
    one, two = await net.full(2)
    before = two.discovery.catalog().local()
    two.discovery.add_groups(NETWORK)
    await until(lambda: one.discovery.catalog().members(NETWORK))
    await attacker.dial(one)
    attacker.send(Entries((before.raw,)), CatalogEnd())
    await leave_time(0.01)
    assert one.discovery.catalog().members(NETWORK), (
        "a correctly signed old entry does not replace a newer one"
    )
    assert not attacker.link.closed


async def test_future_entry_is_rejected(
    net: Net, attacker: Attacker, caplog: pytest.LogCaptureFixture
) -> None:
    (one,) = await net.full(1)
    await attacker.dial(one)
    attacker.send(Entries((attacker.signed(net.clock.ms + 60_000).raw,)))
    await until(lambda: "dated ahead" in caplog.text)
    assert attacker.peer not in one.discovery.catalog()
    attacker.send(Entries((attacker.signed(net.clock.ms + 40_000).raw,)))
    await until(lambda: one.knows(attacker.peer))


async def test_forged_departure_is_rejected(net: Net, attacker: Attacker) -> None:
    one, two = await net.full(2)
    await attacker.dial(one)
    version = two.discovery.me().version
    mine = SignedDeparture.sign(attacker.secret, NETWORK, version, net.clock.ms)
    signed = wire._signed.decode(mine.raw)
    stolen = wire._signed.encode(
        wire._Signed(
            NETWORK, two.peer, version.start_ms, version.update_ms, net.clock.ms, signed.signature
        )
    )
    attacker.send(DepartureMessage(stolen))
    assert (await attacker.close_future)[0] == CloseReason.PROTOCOL_VIOLATION
    assert two.peer in one.discovery.catalog()


@pytest.mark.parametrize("seconds", [60, -301])
async def test_departure_outside_time_window_is_ignored(
    net: Net, attacker: Attacker, seconds: int
) -> None:
    (one,) = await net.full(1)
    await attacker.dial(one)
    entry = attacker.signed()
    attacker.send(Entries((entry.raw,)))
    await until(lambda: one.knows(attacker.peer))
    when = net.clock.ms + 1000 * seconds
    attacker.send(
        DepartureMessage(
            SignedDeparture.sign(attacker.secret, NETWORK, entry.entry.version, when).raw
        )
    )
    await leave_time(0.01)
    assert one.knows(attacker.peer)


async def test_departure_replayed_after_restart_is_ignored(net: Net, attacker: Attacker) -> None:
    one = await net.node()
    secret = SecretKey.generate()
    two = await net.node([one], secret=secret)
    await until(lambda: one.knows(two.peer))
    departure = SignedDeparture.sign(secret, NETWORK, two.discovery.me().version, net.clock.ms)
    await two.close()
    net.clock.ms += 100
    restarted_node = await net.node([one], secret=secret)
    await until(lambda: one.knows(restarted_node.peer))
    await attacker.dial(one)
    attacker.send(DepartureMessage(departure.raw))
    await leave_time(0.01)
    assert one.knows(restarted_node.peer)


async def test_too_many_entries_close_link(net: Net, attacker: Attacker) -> None:
    (one,) = await net.full(1, max_peers=10)
    await attacker.dial(one)
    for n in range(30):
        attacker.send(Entries((attacker.signed(net.clock.ms + n).raw,)))
    code, reason, _ = await attacker.close_future
    assert code == CloseReason.PROTOCOL_VIOLATION
    assert "exceeded the gossip rate limit" in reason


async def test_too_many_pulls_close_link(net: Net, attacker: Attacker) -> None:
    nodes = await net.full(4, max_peers=10)
    await attacker.dial(nodes[0])
    attacker.send(*[Pull() for _ in range(10)])
    assert "exceeded the gossip rate limit" in (await attacker.close_future)[1]


def large_entries(net: Net, count: int) -> list[bytes]:
    """Return signed entries of made-up peers, of about 1,000 bytes each."""
    return entries(net, count, frozenset(Digest(str(n)) for n in range(24)))


def entries(net: Net, count: int, tags: frozenset[Digest] = frozenset()) -> list[bytes]:
    version = PeerVersion(net.clock.ms, net.clock.ms)
    keys = [SecretKey.generate() for _ in range(count)]
    return [
        PeerEntry(network=NETWORK, version=version, peer=k.peer, tags=tags).sign(k).raw
        for k in keys
    ]


async def test_too_many_bytes_close_link_and_free_queue(
    net: Net, attacker: Attacker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Unprocessed entries use memory, so they are bounded and discarded with their sender."""
    monkeypatch.setattr(gossip, "_TIME_SLICE", -1.0)  # never process the queue
    one = await net.node(max_bytes=20_000)
    await attacker.dial(one)
    waiting = one.discovery._gossip
    # Create all entries first, because the rate limit refills over time.
    few, more = large_entries(net, 30), large_entries(net, 40)
    for raw in few:
        attacker.send(Entries((raw,)))
    await until(lambda: sum(len(each._work) for each in waiting._work) == 30)
    attacker.send(Entries(tuple(more)))
    code, reason, _ = await asyncio.wait_for(attacker.close_future, 5)
    assert code == CloseReason.PROTOCOL_VIOLATION
    assert "exceeded the gossip rate limit for entries or bytes" in reason
    assert not waiting._work


async def test_burst_of_two_catalogs_is_allowed(net: Net, attacker: Attacker) -> None:
    one = await net.node(max_bytes=20_000)
    await attacker.dial(one)
    catalog = large_entries(net, 18)
    attacker.send(Entries(tuple(catalog)), CatalogEnd(), Entries(tuple(catalog)), CatalogEnd())
    await until(lambda: len(one.discovery.catalog()) == 18)
    assert not attacker.link.closed


def has_entries(node: Node, updates: set[bytes]) -> bool:
    return updates.issubset(node.discovery._table.raws())


@pytest.mark.slow
async def test_node_forwarding_flood_stays_within_rate_limit(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each attacker stays within its limit, but their combined updates exceed the limit of one link."""
    from tests.discovery.conftest import Attacker, settle

    one, two = await net.full(2, max_peers=40)
    await settle()  # after a simultaneous dial, wait until one link is closed
    link = two.discovery._gossip.neighbours[one.peer].link
    attackers = [Attacker(net) for _ in range(6)]
    for attacker in attackers:
        await attacker.dial(one)
    updates: set[bytes] = set()
    with monkeypatch.context() as flood:
        # No tokens are added during the flood. On a busy machine it would otherwise be within the limit.
        flood.setattr(TokenBucket, "_refill", Mock())
        for age in range(60, 0, -1):
            raws = [attacker.signed(net.clock.ms - age).raw for attacker in attackers]
            for attacker, raw in zip(attackers, raws, strict=True):
                attacker.send(Entries((raw,)))
            updates = set(raws)
            await until(partial(has_entries, one, updates))
    assert not any(attacker.link.closed for attacker in attackers)
    await until(partial(has_entries, two, updates))
    assert not link.closed


async def test_stalled_peer_does_not_block_gossip(net: Net, attacker: Attacker) -> None:
    """The peer connects, then neither sends nor reads."""
    one, two = await net.full(2)
    await attacker.dial(one)
    net.hub.separate(attacker.peer, one.peer)
    two.discovery.add_groups(NETWORK)
    await until(lambda: one.discovery.catalog().members(NETWORK))
    net.hub.heal()


async def test_silent_peer_is_disconnected(net: Net, attacker: Attacker) -> None:
    one = await net.node(announce_interval=0.05)
    await attacker.dial(one)
    assert (await attacker.close_future)[0] == CloseReason.TIMEOUT


async def test_peer_that_does_not_read_gets_one_window_and_the_rest_later(
    net: Net, attacker: Attacker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A link keeps its unsent bytes after it has closed, so they must be few."""
    monkeypatch.setattr(gossip_peer, "_WINDOW", 8000)
    (one,) = await net.full(1)
    catalog = large_entries(net, 30)
    for raw in catalog[:20]:
        one.discovery.feed(SignedPeerEntry.decode(raw))
    await attacker.dial(one)
    net.hub.separate(attacker.peer, one.peer)
    for raw in catalog[20:]:
        one.discovery.feed(SignedPeerEntry.decode(raw))
    await leave_time(0.06)
    assert 0 < one.discovery._gossip.neighbours[attacker.peer].link.backlog < 10_000
    net.hub.heal()
    await until(lambda: received_entries(attacker).issuperset(catalog))
    assert attacker.received.count(CatalogEnd()) == 1


def received_entries(peer: Attacker) -> set[bytes]:
    return {raw for each in peer.received if isinstance(each, Entries) for raw in each.raws}


@pytest.mark.parametrize(("closes", "count"), [(True, 30), (False, 30), (True, 1)])
async def test_work_of_new_identities_is_bounded_in_total(
    net: Net, monkeypatch: pytest.MonkeyPatch, closes: bool, count: int
) -> None:
    """Each link stays within its rate limit. A closed link costs memory even if it has little work."""
    from tests.discovery.conftest import Attacker

    monkeypatch.setattr(gossip, "_TIME_SLICE", -1.0)  # never process the queue
    one = await net.node(max_bytes=40_000, max_peers=40, max_neighbours=8)
    message = Entries(tuple(large_entries(net, count)))
    for _ in range(20):
        attacker = Attacker(net)
        await attacker.dial(one)
        attacker.send(message)
        if closes:
            attacker.link.close()
        await turns(5)
    queues = one.discovery._gossip._work
    assert 0 < sum(len(each._work) for each in queues) <= 90
    assert len(queues) <= 9


async def test_work_of_closed_links_is_discarded_before_that_of_a_neighbour(
    net: Net, attacker: Attacker, monkeypatch: pytest.MonkeyPatch
) -> None:
    from tests.discovery.conftest import Attacker

    one = await net.node(max_bytes=40_000, max_peers=40)
    honest, junk = large_entries(net, 30), Entries((attacker.signed().raw,) * 70)
    with monkeypatch.context() as busy:
        busy.setattr(gossip, "_TIME_SLICE", -1.0)
        await attacker.dial(one)
        attacker.send(Entries(tuple(honest)))
        for _ in range(10):
            other = Attacker(net)
            await other.dial(one)
            other.send(junk)
            other.link.close()
            await turns(5)
        assert len(one.discovery._gossip._work) < 11
    await until(partial(has_entries, one, set(honest)))
    assert not attacker.link.closed


@pytest.mark.parametrize("answers", [True, False])
async def test_made_up_absent_members_cause_a_bounded_number_of_dials_and_links(
    net: Net, attacker: Attacker, monkeypatch: pytest.MonkeyPatch, answers: bool
) -> None:
    """Each identity lists the node's group and departs, so that the node looks for it."""
    from tests.discovery.conftest import Attacker

    for module in (address_book, dialer):
        monkeypatch.setattr(module, "MAX_ENTRIES", 4)
    monkeypatch.setattr("mosaik._util.pacing.IDLE_FACTOR", 0)
    one = await net.node(min_neighbours=1, max_neighbours=2)
    one.discovery.add_groups(NETWORK)
    await attacker.dial(one)

    async def hang(*_: object, **__: object) -> None:
        await asyncio.Event().wait()

    if not answers:
        monkeypatch.setattr(one.transport, "dial", hang)
    for _ in range(30):
        fake = Attacker(net)
        await fake.transport.start(lambda _: None)
        signed = fake.signed(addresses=(fake.transport.address,), groups=frozenset({NETWORK}))
        departure = SignedDeparture.sign(fake.secret, NETWORK, signed.entry.version, net.clock.ms)
        attacker.send(Entries((signed.raw,)), DepartureMessage(departure.raw))
        await until(partial(one.discovery._table.tombstone, fake.peer))
        one.discovery._dialer.wake()
        await turns(20)
    assert 2 < len(one.discovery.neighbours()) + len(one.discovery._dialer._dialling) <= 10


async def test_full_node_refers_dialler_to_other_peers(net: Net, attacker: Attacker) -> None:
    nodes = await net.full(3, min_neighbours=2, max_neighbours=2)
    await until(lambda: len(nodes[0].discovery.neighbours()) == 2)
    await attacker.dial(nodes[0])
    code, _, died = await attacker.close_future
    assert (code, died) == (CloseReason.TOO_MANY, False)
    referred = {
        SignedPeerEntry.decode(raw).entry.peer
        for message in attacker.received
        if isinstance(message, Entries)
        for raw in message.raws
    }
    assert referred == {node.peer for node in nodes}


@pytest.mark.slow
async def test_large_catalog_does_not_block_event_loop(net: Net, attacker: Attacker) -> None:
    (one,) = await net.full(1)
    keys = [SecretKey.generate() for _ in range(600)]
    version = PeerVersion(net.clock.ms, net.clock.ms)
    raws = [PeerEntry(network=NETWORK, version=version, peer=k.peer).sign(k).raw for k in keys]
    await attacker.dial(one)
    loop = asyncio.get_running_loop()
    turns: list[float] = []

    def turn() -> None:
        turns.append(time.perf_counter())
        if len(one.discovery.catalog()) < 600:
            loop.call_soon(turn)

    attacker.send(Entries(tuple(raws)))
    turn()
    await until(lambda: len(one.discovery.catalog()) == 600)
    assert len(turns) > 20, "about 60 ms of signature checks, in slices of 1 ms"


def is_flooded(node: Node) -> bool:
    return len(node.discovery.catalog()) > 50 and not node.discovery._gossip._work


@pytest.mark.slow
@pytest.mark.parametrize("limits", [{"max_peers": 100}, {"max_bytes": 20_000}])
async def test_flooded_catalog_still_admits_neighbours(net: Net, limits: dict[str, Any]) -> None:
    from tests.discovery.conftest import Attacker

    one, two = await net.node(**limits), await net.node(**limits)
    for node in (one, two):
        attacker = Attacker(net)
        await attacker.dial(node)
        attacker.send(Entries(tuple(entries(net, 150))))
        await until(partial(is_flooded, node))
    await one.discovery.dial(two.address)
    await until(lambda: one.knows(two.peer) and two.knows(one.peer))
    one.discovery.add_groups(NETWORK)
    await until(lambda: two.discovery.catalog().members(NETWORK))


@pytest.fixture
def scans(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Record the time of each catalog scan, and slow the scan down as if the catalog were large."""
    times: list[float] = []
    peers = Catalog.peers

    def scan(catalog: Catalog) -> Iterator[PeerEntry]:
        times.append(time.monotonic())
        time.sleep(0.002)  # the cost of scanning thousands of entries
        return peers(catalog)

    monkeypatch.setattr(Catalog, "peers", scan)
    return times


async def test_dialler_scan_uses_at_most_a_tenth_of_event_loop(
    net: Net, attacker: Attacker, scans: list[float]
) -> None:
    """Every failed dial triggers a new scan."""
    one = await net.node()
    one.discovery.feed(attacker.signed(addresses=("memory:unused",)))
    await until(lambda: len(scans) > 10)
    assert min(later - sooner for sooner, later in pairwise(scans)) >= 10 * 0.002


async def test_dialler_with_enough_neighbours_does_not_scan_catalog(
    net: Net, scans: list[float]
) -> None:
    one, _ = await net.full(2, min_neighbours=1)
    await until(one.discovery.neighbours)
    await leave_time(0.05)
    scans.clear()
    one.discovery._dialer.wake()
    await leave_time(0.05)
    assert not scans


async def test_replayed_entry_does_not_restore_departed_peer(net: Net, attacker: Attacker) -> None:
    one, two = await net.full(2)
    last = two.discovery.catalog().local()
    await two.close()
    await until(lambda: two.peer not in one.discovery.catalog())
    await attacker.dial(one)
    attacker.send(Entries((last.raw, attacker.signed().raw)))
    await until(lambda: one.knows(attacker.peer))
    assert not one.knows(PeerId.from_bytes(two.peer))
