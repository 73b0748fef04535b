"""Live members find each other again after losing the bootstrap node or correcting a clock."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from mosaik.discovery import DiscoveryConfig, discovery
from mosaik.discovery.address_book import MAX_ENTRIES, AddressBook
from mosaik.discovery.discovery import DiscoveryService
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import PeerEntry, PeerVersion, SecretKey
from mosaik.transport import TlsTransport, resolver
from mosaik.transport.address import HostPort
from tests.discovery.conftest import NETWORK, Attacker, Clock, Net
from tests.platforms import needs_linux
from tests.waiting import until

GROUP = Digest("a group")
HOUR = 3600 * 1000


async def test_restarted_member_reconnects_without_bootstrap_node(net: Net, tmp_path: Path) -> None:
    """The other member removed it on departure, and its only bootstrap address is dead."""
    first = await net.node()
    secret = SecretKey.generate()
    restarted = await net.node([first], secret=secret, address_book=tmp_path / "peers")
    other = await net.node([first])
    for node in (restarted, other):
        node.discovery.add_groups(GROUP)
    await until(lambda: len(restarted.discovery.catalog().members(GROUP)) == 1)
    await first.crash()
    await restarted.close()
    await until(lambda: not other.knows(restarted.peer))
    restarted_node = await net.node([first], secret=secret, address_book=tmp_path / "peers")
    await until(lambda: restarted_node.knows(other.peer) and other.knows(restarted_node.peer))


@pytest.mark.parametrize("unverified_count", [0, MAX_ENTRIES])
async def test_members_reconnect_after_long_partition(net: Net, unverified_count: int) -> None:
    """Neither member restarts, but each purges the other's expired entry.

    Before the partition, unverified peers also claim to be in the group.
    """
    first = await net.node()
    one, other = await net.node([first]), await net.node([first])
    for node in (one, other):
        node.discovery.add_groups(GROUP)
    await until(lambda: one.knows(other.peer) and other.knows(one.peer))
    one.discovery.feed(other.discovery.catalog().local())  # as a bond does
    other.discovery.feed(one.discovery.catalog().local())
    for _ in range(unverified_count):
        unverified = Attacker(net).signed(addresses=("memory:unused",), groups=frozenset({GROUP}))
        first.discovery.feed(unverified)
    known = 2 + unverified_count
    await until(lambda: all(len(node.discovery.catalog()) == known for node in (one, other)))
    await first.crash()
    net.hub.isolate(one.peer)
    for node in (one, other):
        for peer in node.discovery._table.purge(net.clock.ms + HOUR):
            node.discovery.peer_departed(peer)
        for neighbour in list(node.discovery._gossip.neighbours.values()):
            neighbour.link.close()
    assert not one.knows(other.peer)
    net.hub.heal()
    await until(lambda: one.knows(other.peer) and other.knows(one.peer))


def entry(number: int, now_ms: int = 0, host: str = "a") -> PeerEntry:
    return PeerEntry(
        network=NETWORK,
        version=PeerVersion(now_ms, now_ms),
        peer=PeerId(str(number)),
        addresses=(f"{host}:1",),
    )


async def test_address_book_is_bounded_in_size_and_age() -> None:
    book = AddressBook(None)
    for number in range(MAX_ENTRIES + 3):
        book.record(entry(number))
    peers = [peer for peer, _ in book.absent_peers((), 0)]
    assert peers == [PeerId(str(number)) for number in range(3, MAX_ENTRIES + 3)]
    assert not list(book.absent_peers((), 31 * 24 * HOUR)), (
        "peers not seen for a month are not dialled"
    )


async def test_address_book_evicts_verified_members_last() -> None:
    book = AddressBook(None)
    book.record(entry(0), verified=True)
    for number in range(1, MAX_ENTRIES + 3):
        book.record(entry(number))
    book.record(entry(0, host="b"))
    assert (PeerId("0"), ("b:1",)) in list(book.absent_peers((), 0)), (
        "a verified member's address can still change"
    )
    for number in range(100, 100 + MAX_ENTRIES):
        book.record(entry(number), verified=True)
    book.record(entry(1))
    peers = [peer for peer, _ in book.absent_peers((), 0)]
    assert peers == [PeerId(str(number)) for number in range(100, 100 + MAX_ENTRIES)]


async def test_address_book_persists_across_restart(tmp_path: Path) -> None:
    path = tmp_path / "peers"
    book = AddressBook(path)
    book.record(entry(1))
    book.record(entry(1, host="b"))
    await book.save()
    later = AddressBook(path)
    await later.load()
    assert list(later.absent_peers((), 0)) == [(PeerId("1"), ("b:1",))]


@pytest.mark.parametrize("content", [b"", b"\xff", b'{"x": 1}', b'{"x": {"addresses": []}}', b"[]"])
async def test_corrupt_address_book_is_ignored(
    tmp_path: Path, content: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "peers").write_bytes(content)
    book = AddressBook(tmp_path / "peers")
    await book.load()
    assert not list(book.absent_peers((), 0))
    assert "ignoring the address book" in caplog.text


# -- wrong clocks ----------------------------------------------------------------------------------


async def test_node_with_clock_ahead_is_accepted_after_correction(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(discovery, "_CLOCK_CHECK_INTERVAL", 0.01)
    early = Clock()
    early.ms += 8 * HOUR
    one = await net.node(now_ms=early)
    other = await net.node([one], now_ms=early)
    await until(lambda: other.knows(one.peer))
    newcomer = await net.node([one])
    await until(lambda: one.peer in newcomer.discovery.neighbours())
    assert not newcomer.knows(one.peer), "the entry is dated in the future"
    early.ms = net.clock.ms
    await until(lambda: newcomer.knows(one.peer, other.peer))
    await until(lambda: one.knows(other.peer) and other.knows(one.peer))


async def test_node_with_clock_behind_is_accepted_after_correction(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Models a computer without a real-time clock, which gets the time from the network after boot."""
    monkeypatch.setattr(discovery, "_CLOCK_CHECK_INTERVAL", 0.01)
    late = Clock()
    late.ms -= 8 * HOUR
    one = await net.node()
    other = await net.node([one], now_ms=late)
    await until(lambda: one.peer in other.discovery.neighbours())
    assert not one.knows(other.peer), "the entry has expired"
    late.ms = net.clock.ms
    await until(lambda: one.knows(other.peer))


async def test_peer_departed_with_clock_ahead_returns_after_correction(net: Net) -> None:
    right = net.clock.ms
    net.clock.ms += 200_000
    secret = SecretKey.generate()
    one = await net.node()
    other = await net.node([one], secret=secret)
    await until(lambda: one.knows(other.peer))
    await other.close()
    await until(lambda: not one.knows(other.peer))
    net.clock.ms = right
    restarted_node = await net.node([one], secret=secret)
    await until(lambda: one.knows(restarted_node.peer))


# -- host names that resolve to several nodes ------------------------------------------------------


class NamedNodes:
    """Loopback nodes whose only bootstrap address is a host name, resolved from `answers`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.answers: dict[str, list[int]] = {}
        self.port = 0
        self._stack = AsyncExitStack()
        monkeypatch.setattr(resolver, "_getaddrinfo", self._getaddrinfo)

    def _getaddrinfo(self, address: HostPort) -> list[str]:
        return [f"127.0.0.{number}" for number in self.answers[address.host]]

    async def node(self, number: int, name: str) -> DiscoveryService:
        secret = SecretKey.generate()
        transport = TlsTransport(secret, NETWORK, listen=f"127.0.0.{number}:{self.port}")
        discovery: DiscoveryService | None = None
        await transport.start(lambda link: discovery.accept(link) if discovery else link.close())
        self.port = int(transport.addresses[0].rpartition(":")[2])
        config = DiscoveryConfig(
            initial_backoff=0.01, max_backoff=0.05, announce_interval=0.2, dial_timeout=1.0
        )
        names = [f"{name}:{self.port}"]
        discovery = DiscoveryService(secret, NETWORK, transport, bootstrap=names, config=config)
        self._stack.push_async_callback(transport.close)
        self._stack.push_async_callback(discovery.close)
        await discovery.start()
        return discovery

    async def close(self) -> None:
        await self._stack.aclose()


@pytest.fixture
async def named(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[NamedNodes]:
    fixture = NamedNodes(monkeypatch)
    yield fixture
    await fixture.close()


@needs_linux("127.0.0.2")
async def test_nodes_find_each_other_through_shared_host_name(named: NamedNodes) -> None:
    named.answers = {"nodes": [1, 2, 3]}
    nodes = [await named.node(number, "nodes") for number in (1, 2, 3)]
    await until(lambda: all(len(node.catalog()) == 2 for node in nodes))


@pytest.mark.slow
async def test_separate_halves_merge_through_shared_host_name(named: NamedNodes) -> None:
    """Each name first resolves to one half, so every node already has a neighbour at its name."""
    named.answers = {"here": [1, 2], "there": [3, 4]}
    nodes = [await named.node(number, "here") for number in (1, 2)]
    nodes += [await named.node(number, "there") for number in (3, 4)]
    await until(lambda: all(len(node.catalog()) == 1 for node in nodes))
    named.answers = {"here": [1, 2, 3, 4], "there": [1, 2, 3, 4]}
    await until(lambda: all(len(node.catalog()) == 3 for node in nodes))
