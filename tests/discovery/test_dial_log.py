"""Failed dials are logged with their cause, at a bounded rate."""

import asyncio
import logging
import socket
from contextlib import AsyncExitStack

import pytest

from mosaik import Network
from mosaik.discovery import DiscoveryConfig, discovery
from mosaik.discovery.dialer import DialLog
from mosaik.errors import DialCause, DialError
from mosaik.primitives.peer import SecretKey
from mosaik.testing import free_ports
from mosaik.transport import resolver
from tests.discovery.conftest import Attacker, Net
from tests.support.probes import discovery_of
from tests.waiting import until


def warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [
        record.getMessage()
        for record in caplog.records
        if record.levelno == logging.WARNING and record.name == "mosaik.discovery"
    ]


def web_server(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
    writer.close()


@pytest.mark.slow
async def test_each_bootstrap_failure_is_logged_with_its_cause(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unknown(_: object) -> list[str]:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(resolver, "_getaddrinfo", unknown)
    monkeypatch.setattr(discovery, "_START_GRACE", 0)
    async with AsyncExitStack() as stack:
        other = await stack.enter_async_context(Network("other"))
        web = await stack.enter_async_context(await asyncio.start_server(web_server, "127.0.0.1"))
        silent = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        causes = {
            "misspelt.example:1": "DNS lookup failed (Name or service not known)",
            f"127.0.0.1:{free_ports(1)[0]}": "connection refused",
            f"127.0.0.1:{web.sockets[0].getsockname()[1]}": "TLS handshake failed",
            f"127.0.0.1:{silent.getsockname()[1]}": "handshake timed out",
            other.addresses[0]: "another network",
        }
        config = DiscoveryConfig(dial_timeout=1)
        await stack.enter_async_context(Network("test", bootstrap=causes, discovery=config))
        await until(
            lambda: all(
                any(line.startswith(f"{address} ") and cause in line for line in warnings(caplog))
                for address, cause in causes.items()
            )
        )


async def test_wrong_peer_is_a_warning_and_own_bootstrap_address_is_not(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with Network("test") as one, Network("test") as two:
        dial = discovery_of(one).dial_logged
        with pytest.raises(DialError) as own:
            await dial(one.addresses[0], "x", None, timeout=10)
        assert (own.value.cause, warnings(caplog)) == (DialCause.SELF, [])
        with pytest.raises(DialError) as wrong:
            await dial(two.addresses[0], "x", SecretKey.generate().peer, timeout=10)
        assert wrong.value.cause is DialCause.WRONG_PEER
        assert warnings(caplog) == [str(wrong.value)]


def test_lasting_failure_is_logged_at_doubling_intervals_and_a_new_cause_at_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    now = 0
    log = DialLog(["a:1"], lambda: now)
    for now in range(100):
        log.record_failure("a:1", DialError(f"refused at {now}", DialCause.REFUSED))
    log.record_failure("a:1", DialError("timeout", DialCause.TIMEOUT))
    assert warnings(caplog) == [*(f"refused at {at}" for at in (0, 10, 30, 70)), "timeout"]


def test_announced_addresses_share_one_warning_a_second_and_do_not_hide_bootstrap(
    caplog: pytest.LogCaptureFixture,
) -> None:
    now = 0
    log = DialLog(["bootstrap:1"], lambda: now)
    for address in [*(f"peer:{port}" for port in range(100)), "bootstrap:1"]:
        log.record_failure(address, DialError(address))
    now = 1
    log.record_failure("peer:7", DialError("peer:7"))
    assert warnings(caplog) == ["peer:0", "bootstrap:1", "peer:7"]


async def test_peer_that_said_goodbye_draws_no_warning_even_after_its_tombstone_expires(
    net: Net, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(discovery, "_START_GRACE", 0)
    first, second = await net.full(2, announce_interval=0.2)
    await first.close()
    await until(lambda: not second.knows(first.peer))
    net.clock.ms += 3_600_000
    await asyncio.sleep(1)
    assert warnings(caplog) == []


async def test_peer_that_crashes_after_an_orderly_restart_draws_a_warning(
    net: Net, caplog: pytest.LogCaptureFixture
) -> None:
    first, second = await net.full(2)
    await first.close()
    await until(lambda: not second.knows(first.peer))
    net.clock.ms += 1000
    first = await net.node(secret=first.secret)
    await until(lambda: second.knows(first.peer))
    assert warnings(caplog) == []
    await first.crash()
    await until(lambda: warnings(caplog), within=5)


async def test_bootstrap_node_that_has_not_started_draws_a_warning_only_after_a_while(
    net: Net, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    await net.node(["memory:late"])
    await asyncio.sleep(0.2)
    assert warnings(caplog) == []
    monkeypatch.setattr(discovery, "_START_GRACE", 0.2)
    await until(lambda: warnings(caplog))


async def test_outdated_address_draws_a_warning_only_while_the_peer_announces_it(
    net: Net, caplog: pytest.LogCaptureFixture
) -> None:
    first, second = await net.full(2)
    with pytest.raises(DialError):
        await second.discovery.dial_logged("memory:former", "x", first.peer, timeout=1)
    assert warnings(caplog) == []
    net.hub.isolate(first.peer)
    with pytest.raises(DialError) as failure:
        await second.discovery.dial_logged(first.address, "x", first.peer, timeout=1)
    assert str(failure.value) in warnings(caplog)


@pytest.mark.parametrize("is_replaced", [True, False])
async def test_former_member_draws_a_warning_unless_another_node_has_its_address(
    net: Net, is_replaced: bool, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(discovery, "_START_GRACE", 0)
    node, successor = await net.full(2)
    address = successor.address if is_replaced else "memory:gone"
    former = Attacker(net).entry(addresses=(address,))
    node.discovery._address_book.record(former)
    with pytest.raises(DialError):
        await node.discovery.dial_logged(address, "x", former.peer, timeout=1)
    assert (warnings(caplog) == []) is is_replaced
