"""Dialling host names that resolve to several addresses or nodes."""

from __future__ import annotations

import errno
import random
import socket
from collections.abc import Callable
from typing import cast

import pytest

from mosaik.errors import DialError
from mosaik.primitives.peer import SecretKey
from mosaik.transport import TlsTransport, resolver
from mosaik.transport.address import HostPort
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


def in_order(hosts: list[str], _: int) -> list[str]:
    return hosts


def answer(*hosts: str) -> Callable[[HostPort], list[str]]:
    """Return a resolver function with a fixed result."""
    return lambda _: list(hosts)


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


async def test_each_host_gets_at_least_half_of_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """The share does not shrink with the number of addresses, so a distant host has time to answer."""
    timeouts: list[float] = []

    async def reach(*arguments: object) -> None:
        timeouts.append(cast("float", arguments[-1]))
        raise DialError("planted")

    hosts = [f"127.0.0.{number}" for number in range(1, 9)]
    monkeypatch.setattr(resolver, "_getaddrinfo", answer(*hosts))
    monkeypatch.setattr(TlsTransport, "_dial_host", reach)
    client = TlsTransport(SecretKey.generate(), NETWORK)
    with pytest.raises(DialError):
        await client.dial("nodes.example:1", "echo", timeout=4)
    assert min(timeouts) >= 2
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
