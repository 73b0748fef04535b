"""Failed dials are logged with their cause, at a bounded rate."""

from __future__ import annotations

import asyncio
import logging
import socket
from contextlib import AsyncExitStack

import pytest

from mosaik import Network
from mosaik.discovery import DiscoveryConfig
from mosaik.discovery.dialer import DialLog
from mosaik.errors import DialCause, DialError
from mosaik.primitives.peer import SecretKey
from mosaik.testing import free_ports
from mosaik.transport import resolver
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
