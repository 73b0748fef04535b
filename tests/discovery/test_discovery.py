"""Discovery between well-behaved nodes: joining, updates, departures and restarts."""

import asyncio
import gc
import weakref
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

from mosaik.discovery import (
    Discovery,
    PeerDeparted,
    PeerDiscovered,
    PeerEvent,
    PeerUpdated,
)
from mosaik.discovery.gossip_peer import GossipPeer
from mosaik.discovery.wire import PROTOCOL
from mosaik.errors import CodecError, ConfigError, DialError
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import MAX_TICKETS_OF_CLASS, PeerEntry, SecretKey
from mosaik.primitives.ticket import Ticket
from mosaik.transport import CloseReason, Link
from tests.waiting import leave_time, turns, until

if TYPE_CHECKING:
    from tests.discovery.conftest import Net


def groups_seen(by: Discovery, of: Discovery) -> set[Digest]:
    entry = by.catalog().get(of.me().peer)
    return set() if entry is None else set(entry.groups)


def departures(node: Discovery) -> list[PeerId]:
    """Return a list to which the peers that leave the node's catalog are added."""
    gone: list[PeerId] = []
    node.subscribe(lambda peer: None if peer in node.catalog() else gone.append(peer))
    return gone


def tickets_seen(by: Discovery, of: Discovery) -> list[bytes]:
    entry = by.catalog().get(of.me().peer)
    return [] if entry is None else [ticket.data for ticket in entry.tickets]


async def test_ticket_changes_reach_other_nodes(net: Net) -> None:
    one, _, other = await net.full(3)
    owner = one.discovery
    mine, yours = Digest("mine"), Digest("yours")
    assert owner.add_ticket(Ticket(mine, b"1"))
    assert owner.add_ticket(Ticket(mine, b"2"))
    assert owner.add_ticket(Ticket(yours, b"3"))
    version = owner.me().version
    assert not owner.add_ticket(Ticket(mine, b"1")), "a duplicate is not added"
    assert not owner.remove_ticket(Ticket(mine, b"9").id)
    assert owner.me().version == version, "a no-op does not bump the version"
    await until(lambda: sorted(tickets_seen(other.discovery, owner)) == [b"1", b"2", b"3"])
    not_an_id: Any = Ticket(mine, b"1")
    with pytest.raises(ConfigError, match=r"takes ticket\.id"):
        owner.remove_ticket(not_an_id)
    assert owner.remove_ticket(Ticket(mine, b"1").id)
    await until(lambda: sorted(tickets_seen(other.discovery, owner)) == [b"2", b"3"])
    assert owner.replace_ticket(Ticket(mine, b"4"))
    await until(lambda: sorted(tickets_seen(other.discovery, owner)) == [b"3", b"4"])
    assert owner.remove_tickets_of(mine)
    assert not owner.remove_tickets_of(mine)
    await until(lambda: tickets_seen(other.discovery, owner) == [b"3"])


async def test_add_ticket_to_full_entry_leaves_it_unchanged(net: Net) -> None:
    one = await net.node()
    for number in range(MAX_TICKETS_OF_CLASS):
        one.discovery.add_ticket(Ticket(Digest("c"), b"%d" % number))
    before = one.discovery.me()
    with pytest.raises(CodecError):
        one.discovery.add_ticket(Ticket(Digest("c"), b"one more"))
    assert one.discovery.me() == before
    assert one.discovery.replace_ticket(Ticket(Digest("c"), b"one")), "replacing frees the room"


async def test_nodes_form_full_mesh_from_one_bootstrap_address(net: Net) -> None:
    nodes = await net.full(6)
    await until(lambda: all(len(node.discovery.neighbours()) == 5 for node in nodes))


async def test_chain_of_bootstrap_addresses_connects_all_nodes(net: Net) -> None:
    nodes = [await net.node()]
    for _ in range(5):
        nodes.append(await net.node([nodes[-1]]))
    await until(lambda: all(len(node.discovery.catalog()) == 5 for node in nodes))


@pytest.mark.slow
async def test_large_network_has_bounded_neighbours_and_full_catalogs(net: Net) -> None:
    nodes = await net.full(24, min_neighbours=3, max_neighbours=6)
    # At most six accepted links, plus three dialled ones and the bootstrap address.
    assert all(len(node.discovery.neighbours()) <= 6 + 3 + 1 for node in nodes)
    group = Digest("g")
    nodes[7].discovery.add_groups(group)
    await until(
        lambda: all(groups_seen(node.discovery, nodes[7].discovery) == {group} for node in nodes)
    )


async def test_group_and_tag_changes_reach_other_nodes(net: Net) -> None:
    one, two, three = await net.full(3)
    group, tag = Digest("g"), Digest("t")
    one.discovery.add_groups(group)
    one.discovery.add_tags(tag)
    await until(lambda: groups_seen(three.discovery, one.discovery) == {group})
    assert [s.entry.peer for s in two.discovery.catalog().members(group)] == [one.peer]
    assert [s.entry.peer for s in two.discovery.catalog().tagged(tag)] == [one.peer]
    one.discovery.remove_groups(group)
    one.discovery.remove_tags(tag)
    await until(lambda: not three.discovery.catalog().members(group))
    await until(lambda: not three.discovery.catalog().tagged(tag))


async def test_version_increases_only_on_change(net: Net) -> None:
    node = await net.node()
    await turns()
    versions = [node.discovery.me().version]
    changes: list[Callable[[], None]] = [
        lambda: node.discovery.add_groups(Digest("g")),
        lambda: node.discovery.add_tags(Digest("t")),
        lambda: node.discovery.remove_groups(Digest("g")),
        lambda: node.discovery.remove_tags(Digest("t")),
    ]
    for change in changes:
        change()
        versions.append(node.discovery.me().version)
        change()
        assert node.discovery.me().version == versions[-1]
    assert versions == sorted(set(versions))


async def test_departure_removes_peer_everywhere(net: Net) -> None:
    nodes = await net.full(5)
    departing = nodes[2]
    await departing.close()
    rest = [node for node in nodes if node is not departing]
    await until(lambda: not any(departing.peer in node.discovery.catalog() for node in rest))
    newcomer = await net.node([rest[0]])
    await until(lambda: len(newcomer.discovery.catalog()) == 4)
    assert departing.peer not in newcomer.discovery.catalog()


async def test_crashed_peer_stays_in_catalog_until_purged(net: Net) -> None:
    one, two = await net.full(2)
    await two.crash()
    await until(lambda: one.discovery.neighbours() == ())
    assert two.peer in one.discovery.catalog()
    one.discovery._table.purge(net.clock.ms + 299_000)
    assert two.peer in one.discovery.catalog()


@pytest.mark.slow
async def test_purge_emits_peer_departed(net: Net) -> None:
    # With a running clock, live nodes renew every 0.1 s and entries expire after 0.6 s.
    def running() -> int:
        return int(asyncio.get_running_loop().time() * 1000) + 1_700_000_000_000

    times: dict[str, Any] = {"announce_interval": 0.1, "purge_after": 0.6}
    one = await net.node(now_ms=running, **times)
    two = await net.node([one], now_ms=running, **times)
    three = await net.node([one], now_ms=running, **times)
    await until(lambda: one.knows(two.peer, three.peer))
    gone = departures(one.discovery)
    await two.crash()
    await until(lambda: two.peer in gone)
    assert three.peer in one.discovery.catalog()
    assert three.peer not in gone


async def test_restarted_peer_is_rediscovered(net: Net) -> None:
    one = await net.node()
    secret = SecretKey.generate()
    two = await net.node([one], secret=secret)
    await until(lambda: one.knows(two.peer))
    await two.crash()
    net.clock.ms += 10
    restarted_node = await net.node([one], secret=secret)
    await until(lambda: restarted_node.knows(one.peer))
    await until(lambda: len(one.discovery.neighbours()) == 1)
    entry = one.discovery.catalog().get(restarted_node.peer)
    assert entry is not None
    assert entry.version.start_ms == net.clock.ms


@pytest.mark.parametrize("departed", [True, False])
async def test_restart_with_earlier_clock_supersedes_old_entry(net: Net, departed: bool) -> None:
    one = await net.node()
    secret = SecretKey.generate()
    two = await net.node([one], secret=secret)
    await until(lambda: one.knows(two.peer))
    await (two.close() if departed else two.crash())
    restarted_node = await net.node([one], secret=secret, now_ms=lambda: net.clock.ms - 40_000)
    group = Digest("g")
    restarted_node.discovery.add_groups(group)
    await until(lambda: groups_seen(one.discovery, restarted_node.discovery) == {group})


async def test_duplicate_key_does_not_cause_update_storm(
    net: Net, caplog: pytest.LogCaptureFixture
) -> None:
    one = await net.node()
    secret = SecretKey.generate()
    two = await net.node([one], secret=secret)
    await until(lambda: one.knows(two.peer))
    net.hub.listening.pop(two.address)  # free the address, as if the clone ran on another machine
    net.clock.ms += 1000
    updates: list[PeerId] = []
    one.discovery.subscribe(updates.append)
    clone = await net.node([one], secret=secret)
    await until(lambda: len(one.discovery.neighbours()) == 1)
    await leave_time(0.3)
    assert len(updates) < 20
    assert clone.peer == two.peer


async def test_updates_cross_healed_partition(net: Net) -> None:
    nodes = await net.full(4)
    left, right = nodes[:2], nodes[2:]
    net.hub.partition([n.peer for n in left], [n.peer for n in right])
    left[0].discovery.add_groups(Digest("left"))
    right[0].discovery.add_groups(Digest("right"))
    await until(lambda: groups_seen(left[1].discovery, left[0].discovery) == {Digest("left")})
    assert groups_seen(right[1].discovery, left[0].discovery) == set()
    net.hub.heal()
    await until(lambda: groups_seen(right[1].discovery, left[0].discovery) == {Digest("left")})
    await until(lambda: groups_seen(left[1].discovery, right[0].discovery) == {Digest("right")})


async def test_unexpected_dial_exception_backs_off(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Any exception must cause a backoff, or the dial would be retried in a busy loop."""
    dials: list[str] = []
    node = await net.node(["a typo"])

    async def dial(address: str, *args: object, **more: object) -> Link:
        dials.append(address)
        raise UnicodeError("a label is empty")

    monkeypatch.setattr(node.transport, "dial", dial)
    await leave_time(0.3)
    assert 2 < len(dials) < 30


async def test_late_bootstrap_node_is_reached(net: Net) -> None:
    late = SecretKey.generate()
    address = net.hub.bind(
        late, net.nodes[0].transport.network if net.nodes else Digest("x")
    ).address
    early = await net.node([address])
    await leave_time(0.03)
    assert early.discovery.neighbours() == ()
    node = await net.node(secret=late)
    await until(lambda: early.knows(node.peer))


async def test_subscriber_sees_discovery_update_and_departure(net: Net) -> None:
    one = await net.node()
    entries: asyncio.Queue[PeerEntry | None] = asyncio.Queue()
    one.discovery.subscribe(lambda peer: entries.put_nowait(one.discovery.catalog().get(peer)))
    two = await net.node([one])
    entry = await entries.get()
    assert entry is not None
    assert entry.peer == two.peer
    two.discovery.add_groups(Digest("g"))
    while not entry.groups:
        entry = await entries.get()
        assert entry is not None
    await two.close()
    assert await entries.get() is None


async def test_events_report_discovery_update_and_departure_until_close(net: Net) -> None:
    one = await net.node()
    events = one.discovery.events()
    two = await net.node([one])
    discovered = await anext(events)
    assert isinstance(discovered, PeerDiscovered)
    assert discovered.entry.peer == two.peer
    two.discovery.add_groups(Digest("g"))
    while True:
        updated = await anext(events)
        assert isinstance(updated, PeerUpdated)
        if updated.entry.groups:
            break
    await two.close()
    assert await anext(events) == PeerDeparted(two.peer)
    await one.close()
    with pytest.raises(StopAsyncIteration):
        await anext(events)


async def test_slow_reader_loses_oldest_events(net: Net) -> None:
    one = await net.node(events_backlog=3)
    events = one.discovery.events()
    for _ in range(5):
        other = await net.node([one])
        await until(partial(one.knows, other.peer))
    assert events.lost >= 2
    assert isinstance(await anext(events), PeerDiscovered | PeerUpdated)


async def test_abandoned_event_iterator_is_unsubscribed(net: Net) -> None:
    """Leaving an `async for` does not close the iterator, so its backlog must be garbage-collected."""
    one, _ = await net.full(2)
    streams = [one.discovery.events() for _ in range(5)]
    streams[0].close()
    assert len(one.discovery._event_readers.open) == 4
    streams.clear()
    gc.collect()
    assert not one.discovery._event_readers.open


async def test_awaited_event_iterator_is_not_collected(net: Net) -> None:
    """This holds even if nothing else refers to the waiting task."""
    (one,) = await net.full(1)
    received: list[PeerEvent] = []

    async def read() -> None:
        received.append(await anext(one.discovery.events()))

    task = weakref.ref(asyncio.create_task(read()))
    await leave_time(0.01)
    gc.collect()
    assert task() is not None
    two = await net.node([one])
    await until(lambda: received)
    assert isinstance(received[0], PeerDiscovered)
    assert received[0].entry.peer == two.peer


async def test_watcher_is_called_once_per_loop_iteration(net: Net) -> None:
    node = await net.node()
    await leave_time(0.01)
    calls: list[int] = []
    cancel = node.discovery.watch(lambda catalog: calls.append(len(catalog.local().entry.groups)))
    for n in range(50):
        node.discovery.add_groups(Digest(str(n)))
    await leave_time(0.01)
    assert calls == [50]
    cancel()
    node.discovery.add_groups(Digest("more"))
    await leave_time(0.01)
    assert calls == [50]


async def test_failing_subscriber_is_reported_and_does_not_block_others(net: Net) -> None:
    reported: list[object] = []
    asyncio.get_running_loop().set_exception_handler(
        lambda loop, context: reported.append(context["exception"])
    )
    one = await net.node()
    bug = ZeroDivisionError()

    def broken(peer: PeerId) -> None:
        raise bug

    seen: list[PeerId] = []
    one.discovery.subscribe(broken)
    one.discovery.subscribe(seen.append)
    two = await net.node([one])
    await until(lambda: one.knows(two.peer))
    assert seen
    assert set(reported) == {bug}


async def test_dial_and_sync_with_fetch_catalog_or_raise(net: Net) -> None:
    one, two = await net.full(2)
    three = await net.node()
    await three.discovery.sync_with(one.address)
    assert three.knows(one.peer, two.peer)
    await three.discovery.sync_with(one.address)
    four = await net.node()
    await four.discovery.dial("memory:unused", two.address)
    await until(lambda: four.knows(one.peer, two.peer, three.peer))
    with pytest.raises(DialError, match="nothing listens"):
        await four.discovery.dial("memory:unused", "memory:none")
    with pytest.raises(DialError):
        await four.discovery.sync_with("memory:unused")


@pytest.mark.parametrize("closes", [False, True])
async def test_sync_with_raises_if_the_catalog_never_arrives(
    net: Net, monkeypatch: pytest.MonkeyPatch, closes: bool
) -> None:
    def withhold(self: GossipPeer, raws: object) -> None:
        if closes and not self.link.initiator:
            asyncio.get_running_loop().call_soon(self.link.close, CloseReason.TOO_MANY, "no room")

    monkeypatch.setattr(GossipPeer, "send_catalog", withhold)
    silent = await net.node()
    node = await net.node(dial_timeout=30 if closes else 0.05)
    with pytest.raises(DialError, match="no room" if closes else r"catalog within 0\.05 s"):
        await node.discovery.sync_with(silent.address)


async def test_simultaneous_dial_leaves_one_link(net: Net) -> None:
    for _ in range(5):
        one, two = await net.node(), await net.node()
        await asyncio.gather(one.discovery.dial(two.address), two.discovery.dial(one.address))
        await until(partial(one.knows, two.peer))
        await until(partial(two.knows, one.peer))
        await leave_time(0.05)
        links = [link for link in one.transport.links if link.remote == two.peer]
        assert len(links) == 1
        assert links[0].initiator == (one.peer < two.peer)


async def test_two_links_in_same_direction_leave_one(net: Net) -> None:
    one, two = await net.node(), await net.node()
    # The remote side adopts the links in dial order, and this side in reverse order.
    links = [await one.transport.dial(two.address, PROTOCOL) for _ in range(2)]
    for link in reversed(links):
        one.discovery._gossip.adopt(link)
    await turns(5)
    assert [link.closed for link in links].count(False) == 1


async def test_feed_adds_entry_and_dials_peer(net: Net) -> None:
    one, two = await net.node(), await net.node()
    assert one.discovery.feed(two.discovery.catalog().local())
    assert not one.discovery.feed(two.discovery.catalog().local())
    assert one.knows(two.peer)
    await until(lambda: two.knows(one.peer))  # the fed peer is dialled


async def test_close_is_idempotent(net: Net) -> None:
    node = await net.node()
    await node.close()
    await node.close()
    assert [event async for event in node.discovery.events()] == []
    node.discovery.add_groups(Digest("g"))
    assert node.discovery.me().groups == frozenset()
