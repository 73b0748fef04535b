"""Dialling host names that resolve to several addresses or nodes."""

import asyncio
import errno
import random
import socket
from collections.abc import Callable

import pytest

from mosaik.primitives.peer import SecretKey
from mosaik.transport import TlsTransport, resolver
from mosaik.transport.address import HostPort
from tests.platforms import needs_linux
from tests.transport.echo import NETWORK, Node


async def test_dial_tries_each_address_of_a_name(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    host, _, port = node.transport.addresses[0].rpartition(":")

    def two(_: HostPort) -> list[str]:
        return ["127.0.0.2", host]

    monkeypatch.setattr(resolver, "_getaddrinfo", two)
    client = TlsTransport(SecretKey.generate(), NETWORK)
    link = await client.dial(f"somewhere.example:{port}", "echo")
    link.close()
    await client.close()


def in_order(hosts: list[str], count: int) -> list[str]:
    return hosts[:count]


def answer(*hosts: str) -> Callable[[HostPort], list[str]]:
    """Return a resolver function with a fixed result."""
    return lambda _: list(hosts)


@pytest.mark.slow_variants
@needs_linux("127.0.0.2")
async def test_dial_skips_unsuitable_nodes_of_a_name(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The name resolves to this node, an avoided peer, a stalled host and the wanted peer."""
    host, _, port = node.transport.addresses[0].rpartition(":")
    own = TlsTransport(SecretKey.generate(), NETWORK, listen=f"127.0.0.2:{port}")
    await own.start(lambda link: None)
    known = TlsTransport(SecretKey.generate(), NETWORK, listen=f"127.0.0.3:{port}")
    await known.start(lambda link: None)
    with socket.create_server(("127.0.0.4", int(port))):  # accepts but never answers
        hosts = ["127.0.0.2", "127.0.0.3", "127.0.0.4", host]
        monkeypatch.setattr(random, "sample", in_order)
        monkeypatch.setattr(resolver, "_getaddrinfo", answer(*hosts))
        link = await own.dial(f"nodes.example:{port}", "echo", avoid={known.peer}, timeout=1)
        assert link.remote == node.transport.peer
        link = await own.dial(
            f"nodes.example:{port}", "echo", expect=node.transport.peer, timeout=1
        )
        assert link.remote == node.transport.peer
    await own.close()
    await known.close()


@pytest.mark.slow
async def test_stalled_hosts_of_a_name_do_not_hide_the_last_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    hosts = [f"127.0.0.{number}" for number in range(1, 21)]
    stalled: list[asyncio.Future[None]] = []

    async def reach(_: TlsTransport, host: HostPort, *__: object) -> object:
        if host.host != hosts[-1]:
            stalled.append(asyncio.get_running_loop().create_future())
            await stalled[-1]
        return host.host

    monkeypatch.setattr(random, "sample", in_order)
    monkeypatch.setattr(resolver, "_getaddrinfo", answer(*hosts))
    monkeypatch.setattr(TlsTransport, "_dial_host", reach)
    client = TlsTransport(SecretKey.generate(), NETWORK)
    reached: object = await client.dial("nodes.example:1", "echo", timeout=2)
    assert reached == hosts[-1]
    assert [each.cancelled() for each in stalled] == [True] * 19
    await client.close()


async def test_wildcard_listener_keeps_its_addresses_when_out_of_descriptors(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def none_left(*_: object) -> None:
        raise OSError(errno.EMFILE, "Too many open files")

    transport = TlsTransport(SecretKey.generate(), NETWORK, listen="0.0.0.0:0")
    await transport.start(lambda link: None)
    before = transport.addresses
    with monkeypatch.context() as patch:
        patch.setattr(socket, "socket", none_left)
        assert transport.addresses == before
    await transport.close()
