"""Discovery by multicast DNS. The multicast stays on loopback, or in network namespaces."""

import os
from collections.abc import Callable
from unittest.mock import Mock

import pytest

from mosaik import Client, Network
from mosaik.config import Config
from mosaik.discovery import mdns
from mosaik.discovery.mdns import MAX_HINTS, Mdns
from mosaik.errors import ConfigError, DialError, NetworkError
from mosaik.groups import Observer
from mosaik.machines import KeyValue
from mosaik.machines.key_value import Put
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import SecretKey
from mosaik.replica.bonds import bootstrap_guard
from mosaik.transport import MemoryHub
from tests.discovery import mdns_starts
from tests.processes.support.namespaces import NetworkNamespaces
from tests.support.fakes import KEY, fast
from tests.support.members import Members, Settings
from tests.support.probes import discovery_of
from tests.waiting import leave_time, until

pytest.importorskip("zeroconf")

INTERFACES: Callable[[str], list[str]] = mdns._interfaces
MEMBER = Settings(machine=KeyValue, storage=None, consensus=fast(bootstrap_expect=1))


@pytest.fixture
def name(monkeypatch: pytest.MonkeyPatch) -> str:
    """Confine clients to loopback too, and return a network name that no other test hears."""
    monkeypatch.setattr(mdns, "_interfaces", Mock(return_value=["127.0.0.1"]))
    return os.urandom(8).hex()


@pytest.mark.parametrize(
    ("host", "interfaces"),
    [
        ("127.0.0.2", ["127.0.0.1"]),
        ("::1", ["127.0.0.1"]),
        ("localhost", ["127.0.0.1"]),
        ("10.0.0.1", ["10.0.0.1"]),
        ("0.0.0.0", []),
    ],
)
def test_multicast_is_confined_to_the_listen_address(host: str, interfaces: list[str]) -> None:
    assert INTERFACES(host) == interfaces


def test_hints_are_bounded_and_malformed_ones_are_dropped() -> None:
    search = Mdns(Digest("n"))
    peers = [SecretKey.generate().peer for _ in range(MAX_HINTS + 1)]
    for peer in peers:
        search.record(peer.short, {"peer": peer.hex(), "a0": "10.0.0.1:1"})
    search.record("short id", {"peer": "00", "a0": "10.0.0.1:1"})
    search.record("no port", {"peer": peers[0].hex(), "a0": "10.0.0.1"})
    search.record(peers[-1].short, {})
    assert list(search.hints) == peers[1:-1]


def test_stale_announcement_does_not_hide_the_address_of_a_live_one() -> None:
    search, peer = Mdns(Digest("n")), SecretKey.generate().peer
    search.record("live", {"peer": peer.hex(), "a0": "10.0.0.1:2"})
    search.record("stale", {"peer": peer.hex(), "a0": "10.0.0.1:1"})
    assert set(search.hints[peer]) == {"10.0.0.1:1", "10.0.0.1:2"}


async def test_nodes_and_a_client_find_each_other_without_addresses(
    members: Members, name: str
) -> None:
    config = Config.load(environ={"MOSAIK_NETWORK__MDNS": "true"})
    async with (
        Network(name, mdns=True) as one,
        Network(name, config=config) as two,
        Network(f"not {name}", mdns=True) as other,
    ):
        groups = [(await members.join(MEMBER, host=node)).group for node in (one, two)]
        await until(lambda: all(len(group.bonds()) == 1 for group in groups))
        async with Client(name, mdns=True, key=KEY, machine=KeyValue(), timeout=60) as client:
            await client.execute(Put("key", b"value"))
        search = discovery_of(other)._mdns
        assert search is not None
        assert not search.hints


@pytest.mark.slow
async def test_node_bootstraps_only_after_the_first_answers_and_despite_a_stale_one(
    members: Members, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mdns, "FIRST_ANSWERS", 1e6)
    monkeypatch.setattr(bootstrap_guard, "CLAIM_TIMEOUT", 1e6)
    stale = Mdns(Digest(name))
    await stale.start(lambda: None, SecretKey.generate().peer, lambda: ["127.0.0.1:1"])
    try:
        async with Network(name, mdns=True) as node:
            group = (await members.join(MEMBER, host=node)).group
            search = discovery_of(node)._mdns
            assert search is not None
            await until(lambda: search.hints)
            await leave_time(0.6)
            assert not group.is_leader
            search._answered_at = 0.0
            await until(lambda: group.is_leader)
    finally:
        await stale.close()


async def test_join_without_bootstrap_expect_is_refused_except_for_an_observer(name: str) -> None:
    """It joins by itself, because the builder's defaults are its subject."""
    async with Network(name, mdns=True) as node:
        stage = node.groups().with_key(KEY)
        with pytest.raises(ConfigError, match="mdns requires bootstrap_expect"):
            stage.join()
        await stage.with_consensus_config(fast(leadership=Observer())).join().close()


async def test_client_without_an_answer_names_mdns(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mdns, "FIRST_ANSWERS", 0.01)
    client = Client(name, mdns=True, key=KEY, machine=KeyValue())
    dispatcher = client._dispatcher()
    await until(lambda: dispatcher.member.dial_error)
    assert isinstance(dispatcher.member.dial_error, DialError)
    assert "no node answered by mDNS" in str(dispatcher.member.dial_error)
    await client.close()


async def test_unusable_interface_fails_the_start(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mdns, "_interfaces", Mock(return_value=["no address"]))
    with pytest.raises(NetworkError, match="cannot use mDNS"):
        await Network("n", mdns=True).start()


def test_mdns_needs_its_extra_and_the_default_transport(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ConfigError, match="default transport"):
        Network("n", mdns=True, transport=MemoryHub().bind)
    monkeypatch.setattr(mdns, "find_spec", Mock(return_value=None))
    with pytest.raises(ConfigError, match=r"mosaik-raft\[mdns\]"):
        Client("n", mdns=True, key=KEY, machine=KeyValue())


@pytest.mark.slow
async def test_three_hosts_without_addresses_form_one_group() -> None:
    try:
        with NetworkNamespaces(1):
            pass
    except ConfigError as error:
        pytest.skip(str(error))
    await mdns_starts.run(1)
