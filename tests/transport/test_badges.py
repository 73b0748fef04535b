"""Handshakes without a badge share a budget. Those with one do not wait for it."""

import asyncio
import socket
import ssl
import sys
import time
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any

import pytest

from mosaik._util.pacing import Budget
from mosaik.errors import DialError
from mosaik.primitives.peer import PeerEntry, PeerVersion, SecretKey
from mosaik.transport import TlsTransport, tls
from mosaik.transport.address import HostPort
from mosaik.transport.badges import Badges
from tests.transport.echo import NETWORK, Node, client_context
from tests.waiting import until

ONE, TWO = SecretKey.generate().peer, SecretKey.generate().peer
LINEAGE = b"a key"


def holder(*lineages: bytes) -> Badges:
    badges = Badges(ONE)
    for lineage in lineages:
        badges.add(lineage)
    return badges


def test_server_name_is_accepted_once_and_only_by_the_dialled_user_of_the_key() -> None:
    acceptor, dialler = holder(LINEAGE), holder(b"another key", LINEAGE)
    for expect in (ONE, None):
        name = dialler.server_name(expect).encode()
        assert [acceptor.redeem(name), acceptor.redeem(name)] == [True, False]
    assert not acceptor.redeem(dialler.server_name(TWO).encode())
    assert not acceptor.redeem(holder(b"another key").server_name(ONE).encode())
    acceptor.remove(LINEAGE)
    assert not acceptor.redeem(dialler.server_name(ONE).encode())


def test_badge_copied_into_another_entry_is_invalid() -> None:
    badges = holder(LINEAGE)
    for peer in (ONE, TWO):
        entry = PeerEntry(
            network=NETWORK, version=PeerVersion(1, 1), peer=peer, badges=badges.for_entry()
        )
        assert badges.knows(entry) is (peer == ONE)


def test_budget_allows_a_burst_and_then_its_share(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time, "monotonic", lambda: 1000.0)
    budget = Budget(burst=1.0, share=0.25)
    budget.charge(1.0)
    assert budget.delay() == 0
    budget.charge(0.5)
    assert budget.delay() == 2.0


async def test_abandoned_handshake_is_charged_its_processor_time(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    charges: list[float] = []
    monkeypatch.setattr(node.transport._budget, "charge", charges.append)
    client = await node.raw(client_context())
    client.writer.transport.abort()
    assert charges[0] == tls._STRANGER_OVERHEAD
    assert charges[1:]


async def test_exhausted_budget_stops_strangers_but_not_a_member_at_the_same_address(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls, "_STRANGER_WAIT", 0.05)
    node.transport.badges.add(LINEAGE)
    node.transport._budget.charge(1000)
    peer = TlsTransport(SecretKey.generate(), NETWORK)
    with pytest.raises(DialError):
        await peer.dial(node.transport.addresses[0], "echo")
    peer.badges.add(LINEAGE)
    await peer.dial(node.transport.addresses[0], "echo")
    await peer.close()


async def test_flood_does_not_evict_a_handshake_with_a_badge(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls, "MAX_HALF_OPEN", 2)
    monkeypatch.setattr(tls, "HANDSHAKE_TIMEOUT", 600.0)
    node.transport.badges.add(LINEAGE)
    member = await node.raw()
    name = holder(LINEAGE).server_name(None)
    await member.writer.start_tls(client_context(), server_hostname=name)
    (handshake,) = node.transport._half_open
    flood = [await node.raw() for _ in range(20)]
    ends = [asyncio.create_task(client.end()) for client in flood]
    await until(lambda: sum(end.done() for end in ends) >= 19)
    assert not handshake.done()
    for client in (member, *flood):
        client.writer.transport.abort()
    await asyncio.gather(*ends)


def send_hellos(sockets: list[socket.socket], stack: ExitStack) -> None:
    """Send a ClientHello with a badge on each socket. The loop does not run, so they arrive together."""
    wrap = partial(client_context().wrap_socket, do_handshake_on_connect=False)
    for sock in sockets:
        sock.setblocking(False)
        name = holder(LINEAGE).server_name(None)
        with pytest.raises(ssl.SSLWantReadError):
            stack.enter_context(wrap(sock, server_hostname=name)).do_handshake()


@pytest.mark.slow
@pytest.mark.parametrize("is_hello_late", [False, True])
async def test_burst_of_handshakes_with_badges_is_spread_over_loop_iterations(
    node: Node, is_hello_late: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    transport, burst, started = node.transport, 3 * tls._HANDSHAKE_BATCH, list[object]()
    transport.badges.add(LINEAGE)
    address, wait_for_turn = HostPort.parse(transport.addresses[0]), transport._wait_for_turn

    async def record(*arguments: Any) -> object:
        started.append(await wait_for_turn(*arguments))
        return started[-1]

    monkeypatch.setattr(transport, "_wait_for_turn", record)
    sockets = [socket.create_connection((address.host, address.port)) for _ in range(burst)]
    if is_hello_late:
        await until(lambda: len(transport._half_open) == burst)
    with ExitStack() as stack:
        send_hellos(sockets, stack)
        async with asyncio.timeout(30):
            while (before := len(started)) < burst:
                await asyncio.sleep(0)
                assert len(started) - before <= tls._HANDSHAKE_BATCH


@pytest.mark.skipif(sys.platform != "linux", reason="needs POLLRDHUP")
@pytest.mark.parametrize("has_given_up", [False, True])
async def test_queued_handshake_is_answered_unless_the_dialler_has_given_up(
    node: Node, has_given_up: bool
) -> None:
    node.transport.badges.add(LINEAGE)
    address = HostPort.parse(node.transport.addresses[0])
    with socket.create_connection(address) as sock, ExitStack() as stack:
        sock.setblocking(False)
        send_hellos([sock.dup()], stack)
        if has_given_up:
            sock.shutdown(socket.SHUT_WR)
        answer = b""
        with suppress(ConnectionResetError):
            answer = await asyncio.get_running_loop().sock_recv(sock, 1)
    assert bool(answer) is not has_given_up


@pytest.mark.slow
async def test_burst_of_handshakes_with_badges_above_the_limit_evicts_none(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    transport, burst, evicted = node.transport, 300, list[bool]()
    transport.badges.add(LINEAGE)
    address = HostPort.parse(transport.addresses[0])

    async def end_after_turn(*arguments: Any) -> None:
        task = asyncio.current_task()
        assert task is not None
        task.add_done_callback(lambda _: evicted.append(task.cancelled()))
        await transport._wait_for_turn(*arguments)

    monkeypatch.setattr(tls, "MAX_HALF_OPEN", 100)
    monkeypatch.setattr(transport, "_handshake", end_after_turn)
    sockets = [socket.create_connection((address.host, address.port)) for _ in range(burst)]
    with ExitStack() as stack:
        send_hellos(sockets, stack)
        await until(lambda: len(evicted) == burst or any(evicted), 30)
    assert not any(evicted)
