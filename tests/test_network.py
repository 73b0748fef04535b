"""`Network` starts, discovers peers, and releases its resources after any failure."""

import asyncio
import gc
import logging
import os
import signal
import socket
import sys
import time
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from mosaik.config import Config
from mosaik.discovery import DiscoveryConfig
from mosaik.errors import ConfigError, DialError, NetworkError
from mosaik.groups import ConsensusConfig, GroupKey
from mosaik.machines import NoOp
from mosaik.network import Network
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import SecretKey
from mosaik.testing import free_ports
from mosaik.tickets import Es256SigningKey, Jwt, JwtTicketBuilder
from mosaik.transport import CloseReason, Identity, Link, MemoryHub
from mosaik.transport.identity import write_key_file
from tests.platforms import needs_posix
from tests.waiting import until

NODE = """
import asyncio, sys
from mosaik.network import Network

async def main():
    async with Network("test", bootstrap=sys.argv[1:2]) as network:
        print(network.peer, flush=True)
        await asyncio.Event().wait()

asyncio.run(main())
"""


def is_neighbour(network: Network, peer: Digest) -> bool:
    discovery = network.discovery()
    return peer in discovery.neighbours() and peer in discovery.catalog()


def is_unknown(network: Network, peer: Digest) -> bool:
    return peer not in network.discovery().catalog()


async def test_nodes_find_each_other_over_tls() -> None:
    async with (
        Network("test") as one,
        Network("test", bootstrap=one.addresses) as two,
        Network("test", bootstrap=two.addresses) as three,
    ):
        nodes = [one, two, three]
        await until(lambda: all(len(node.discovery().catalog()) == 2 for node in nodes))
        await until(lambda: all(len(node.discovery().neighbours()) == 2 for node in nodes))
        assert one.peer in two.discovery().catalog()
        entry = two.discovery().catalog().get(one.peer)
        assert entry is not None
        assert entry.addresses == one.addresses
        assert one.network_id == Digest("test")


async def test_simultaneous_dials_leave_one_link() -> None:
    async with Network("test") as one, Network("test", bootstrap=one.addresses) as two:
        address = one.addresses[0]
        await asyncio.gather(
            two.discovery().sync_with(address),
            two.discovery().sync_with(address),
            one.discovery().dial(two.addresses[0]),
        )
        await until(lambda: is_neighbour(one, two.peer) and is_neighbour(two, one.peer))
        assert one.peer in two.discovery().catalog()
        assert two.peer in one.discovery().catalog()


async def test_nodes_of_different_networks_do_not_connect() -> None:
    async with (
        Network("test") as one,
        Network("other", bootstrap=one.addresses) as two,
    ):
        with pytest.raises(DialError, match="another network"):
            await two.discovery().sync_with(one.addresses[0])
        assert len(one.discovery().catalog()) == len(two.discovery().catalog()) == 0


@pytest.mark.slow
@pytest.mark.real_time
async def test_killed_and_closed_peers_are_both_noticed_at_once() -> None:
    async with Network("test") as one:
        for how in (signal.SIGKILL, signal.SIGINT):
            process = await asyncio.create_subprocess_exec(
                sys.executable, "-c", NODE, one.addresses[0], stdout=-1, stderr=-3
            )
            assert process.stdout is not None
            peer = Digest((await process.stdout.readline()).strip())
            await until(partial(is_neighbour, one, peer))
            process.send_signal(how)
            await until(lambda: not one.discovery().neighbours())
            await process.wait()
            if how == signal.SIGKILL:
                assert peer in one.discovery().catalog()
            else:
                await until(partial(is_unknown, one, peer))


async def test_identity_is_stored_in_the_data_directory(tmp_path: Path) -> None:
    async with Network("test", data_dir=tmp_path / "node") as network:
        peer = network.peer
        assert network.durable
        assert network.data_dir == tmp_path / "node"
        with pytest.raises(ConfigError, match=f"in use by process {os.getpid()}"):
            await Network("test", data_dir=tmp_path / "node").start()
    async with Network("test", data_dir=tmp_path / "node") as network:
        assert network.peer == peer


async def test_identity_can_come_from_a_key_file(tmp_path: Path) -> None:
    secret = SecretKey.generate()
    write_key_file(tmp_path / "my.key", secret)
    for given in (secret, tmp_path / "my.key", str(tmp_path / "my.key")):
        async with Network("test", identity=given) as network:
            assert network.peer == secret.peer
            assert network.durable
            assert network.data_dir is None
    async with Network("test", identity=secret, data_dir=tmp_path / "node") as network:
        assert network.peer == secret.peer
    assert not (tmp_path / "node" / "key").exists()


async def test_identity_passed_by_the_caller_stays_open(tmp_path: Path) -> None:
    identity = Identity.in_directory(tmp_path)
    async with Network("test", identity=identity) as network:
        assert network.identity is identity
    with pytest.raises(ConfigError, match="in use"):
        Identity.in_directory(tmp_path)
    identity.close()


async def test_node_without_data_directory_gets_a_new_id_on_each_start() -> None:
    peers = set[bytes]()
    for _ in range(2):
        async with Network("test") as network:
            peers.add(network.peer)
            assert not network.durable
    assert len(peers) == 2


@needs_posix("the text of EADDRINUSE")
async def test_port_in_use_raises_bind_error_and_releases_resources(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        network = Network("test", listen=address, data_dir=tmp_path, predecessor_timeout=0)
        with pytest.raises(
            NetworkError, match=rf"cannot listen on {address}: Address already in use.*listen="
        ):
            await network.start()
    Identity.in_directory(tmp_path).close()  # the failed start released it
    await network.close()


async def test_malformed_listen_address_is_named_in_the_error() -> None:
    with pytest.raises(ConfigError, match="'nowhere' is not an address"):
        await Network("test", listen="nowhere").start()


async def test_wildcard_listen_address_needs_an_address_to_advertise() -> None:
    async with Network("test", listen="0.0.0.0:0", advertise=["127.0.0.1:1"]) as network:
        assert network.addresses == ("127.0.0.1:1",)


async def test_advertise_and_source_are_read_from_settings(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("MOSAIK_NETWORK__ADVERTISE", "127.0.0.1:1, 127.0.0.1:2")
    monkeypatch.setenv("MOSAIK_NETWORK__SOURCE", "127.0.0.1")
    async with Network("test") as network:
        assert network.addresses == ("127.0.0.1:1", "127.0.0.1:2")
    async with Network("test", advertise=["127.0.0.1:3"]) as network:
        assert network.addresses == ("127.0.0.1:3",)


def test_advertised_address_must_be_dialable() -> None:
    with pytest.raises(ConfigError, match=r"'127\.0\.0\.1:0' cannot be dialed"):
        Network("test", advertise=["127.0.0.1:0"])
    with pytest.raises(ConfigError, match="advertise takes a list of addresses"):
        Network("test", advertise="127.0.0.1:1")


async def test_non_local_source_address_fails_at_start() -> None:
    network = Network("test", source="203.0.113.1")
    with pytest.raises(NetworkError, match=r"cannot dial from 203\.0\.113\.1.*source="):
        await network.start()
    await network.close()


async def test_network_can_be_started_only_once() -> None:
    network = Network("test")
    with pytest.raises(NetworkError, match="is not started; use 'async with'"):
        network.discovery()
    assert "not started" in repr(network)
    async with network:
        assert network.peer.short in repr(network)
        with pytest.raises(NetworkError, match="was already started"):
            await network.start()
    await network.close()
    assert "closed" in repr(network)
    with pytest.raises(NetworkError, match="is closed"):
        network.groups()
    with pytest.raises(NetworkError, match="was already started"):
        await network.start()


async def test_network_without_a_name_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ConfigError, match="has no name"):
        Network()
    monkeypatch.setenv("MOSAIK_NETWORK__NAME", "from-environment")
    assert Network().name == "from-environment"
    assert Network("given").name == "given"


async def test_from_config_reads_the_file(tmp_path: Path) -> None:
    (tmp_path / "mosaik.toml").write_text(
        '[network]\nname = "filed"\ndata_dir = "data"\nbootstrap = ["127.0.0.1:9"]\n'
        '[storage]\nurl = "sqlite"\n'
    )
    async with Network.from_config(tmp_path / "mosaik.toml") as network:
        assert network.network_id == Digest("filed")
        assert network.storage_url == "sqlite"
        assert network.data_dir == tmp_path / "data"
        assert (tmp_path / "data" / "key").exists()
    settings = Config.load(tmp_path / "mosaik.toml")
    assert Network(config=settings).config is settings


async def test_incoming_link_goes_to_the_handler_of_its_protocol() -> None:
    hub = MemoryHub()
    async with (
        Network("test", transport=hub.bind) as one,
        Network("test", transport=hub.bind) as two,
    ):
        links: list[Link] = []
        one.register("mine/1", links.append)
        with pytest.raises(ConfigError, match="'mine/1' already has a handler"):
            one.register("mine/1", links.append)
        link = await two.transport.dial(one.addresses[0], "mine/1", expect=one.peer)
        assert [accepted.binding for accepted in links] == [link.binding]
        unknown = await two.transport.dial(one.addresses[0], "unknown/1")
        assert await ending(unknown) == CloseReason.INVALID_PROTOCOL


async def ending(link: Link) -> int:
    ended: asyncio.Future[int] = asyncio.get_running_loop().create_future()

    def on_close(code: int, reason: str, died: bool) -> None:
        ended.set_result(code)

    link.on_close = on_close
    return await ended


async def test_failing_handler_closes_only_its_link() -> None:
    reported: list[object] = []
    asyncio.get_running_loop().set_exception_handler(
        lambda loop, context: reported.append(context["exception"])
    )
    bug = ZeroDivisionError()

    def broken(link: Link) -> None:
        raise bug

    async with Network("test") as one, Network("test") as two:
        one.register("broken/1", broken)
        link = await two.transport.dial(one.addresses[0], "broken/1")
        assert await ending(link) == CloseReason.UNEXPECTED_CLOSE
        await two.discovery().sync_with(one.addresses[0])
        assert reported == [bug]


async def test_unclosed_network_warns_and_closes_when_collected(tmp_path: Path) -> None:
    async with Network("test") as other:

        async def forget() -> None:
            network = Network("test", data_dir=tmp_path, bootstrap=other.addresses)
            await network.start()
            await until(lambda: len(other.discovery().catalog()) == 1)

        await forget()
        with pytest.warns(ResourceWarning, match=r"was not closed; use 'async with'"):
            gc.collect()
        # it also announced its departure
        await until(lambda: len(other.discovery().catalog()) == 0)
    await until(lambda: _is_free(tmp_path))


def _is_free(path: Path) -> bool:
    try:
        Identity.in_directory(path).close()
    except ConfigError:
        return False
    return True


@pytest.mark.slow
async def test_close_leaves_no_task_or_descriptor() -> None:
    async def run() -> None:
        async with Network("test") as one, Network("test", bootstrap=one.addresses) as two:
            await until(lambda: len(one.discovery().neighbours()) == 1)
            two.discovery().add_tags(Digest("t"))
            await until(lambda: one.discovery().catalog().tagged(Digest("t")))

    await run()
    before = len(os.listdir("/dev/fd"))
    for _ in range(3):
        await run()
    assert len(os.listdir("/dev/fd")) <= before
    assert asyncio.all_tasks() == {asyncio.current_task()}


@pytest.mark.parametrize(
    ("bootstrap", "why"),
    [
        ("127.0.0.1:4433", "takes a list of addresses"),
        (["10.0.0.1"], "'10.0.0.1' is not an address; write HOST:PORT"),
        (["10.0.0.1:0"], "specify the port"),
    ],
)
def test_malformed_bootstrap_address_is_refused(bootstrap: Any, why: str) -> None:
    with pytest.raises(ConfigError, match=why):
        Network("test", bootstrap=bootstrap)


async def test_unreachable_bootstrap_address_is_logged_once(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mosaik.discovery.discovery._START_GRACE", 0)
    caplog.set_level(logging.DEBUG, logger="mosaik.discovery")
    fast = DiscoveryConfig(initial_backoff=0.01, max_backoff=0.01)
    (port,) = free_ports(1)
    async with Network("test", bootstrap=[f"127.0.0.1:{port}"], discovery=fast):

        def tried() -> list[logging.LogRecord]:
            return [record for record in caplog.records if str(port) in record.getMessage()]

        await until(lambda: len(tried()) >= 3)
    assert [record.levelno for record in tried()[:3]] == [
        logging.WARNING,
        logging.DEBUG,
        logging.DEBUG,
    ]


async def test_configured_tickets_are_required_and_presented(tmp_path: Path) -> None:
    issuer = Es256SigningKey.random()
    issuer.verifying_key().write_file(tmp_path / "issuer.pub")
    (tmp_path / "mosaik.toml").write_text(
        '[network]\nname = "test"\ndata_dir = "data"\n'
        '[group]\nissuer_keys = ["issuer.pub"]\nissuer = "ops"\nticket_file = "ticket"\n'
    )
    async with Network.from_config(tmp_path / "mosaik.toml") as network:
        ticket = JwtTicketBuilder(issuer).issuer("ops").expires_in(60).build(network.peer)
        (tmp_path / "ticket").write_bytes(ticket.data)
        network.renew_tickets()
        assert network.discovery().me().tickets == (ticket,)
        stage = network.groups().with_key(GroupKey.generate())
        (validator,) = stage._config(NoOp()).auth
        assert not validator.validate(ticket.data, network.discovery().me(), time.time()).is_never
        # A program that adds the same validator must not count it twice, or its group id would
        # differ.
        same = Jwt.key_set("issuer", issuer.verifying_key()).allow_issuer("ops")
        assert stage.require_ticket(same)._config(NoOp()).auth == (same,)
    async with Network.from_config(tmp_path / "mosaik.toml") as network:
        assert len(network.discovery().me().tickets) == 1


async def test_configured_parameters_are_the_defaults_of_groups() -> None:
    settings = Config.load(environ={}, arguments={"consensus.bootstrap_expect": 3})
    async with Network("test", config=settings) as network:
        stage = network.groups().with_key(GroupKey.generate())
        assert stage._config(NoOp()).consensus.bootstrap_expect == 3
        other = stage.with_consensus_config(ConsensusConfig(bootstrap_expect=2))
        assert other._config(NoOp()).consensus.bootstrap_expect == 2
