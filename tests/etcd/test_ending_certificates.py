"""Neither a resumed TLS session nor an open connection outlives the check of its client certificate."""

import asyncio
import socket
import ssl
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from mosaik.etcd import client, front, server
from mosaik.machines.key_value import Get
from mosaik.transport.address import HostPort
from tests.etcd.certificates import Authority, self_signed
from tests.etcd.support import Failed, connect, etcd_address, revoke, server_of, with_front
from tests.support.members import Members
from tests.waiting import until

pytestmark = pytest.mark.real_time

_PUT = b'POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 15\r\n\r\n{"key": "YQ=="}'


class Visitor(ExitStack):
    """A client that resumes its first session. It closes no connection, so the server keeps that session."""

    def __init__(self, address: str, context: ssl.SSLContext, version: ssl.TLSVersion) -> None:
        super().__init__()
        context.maximum_version = version
        context.set_alpn_protocols(["http/1.1"])
        self._address, self._context = HostPort.parse(address), context
        self._session: ssl.SSLSession | None = None
        self.has_resumed = False

    async def put(self) -> bytes:
        """Put a key on a new connection. Return the HTTP status, or nothing if the handshake is refused."""
        return await asyncio.to_thread(self._put)

    def _put(self) -> bytes:
        host = self._address.host
        connected = self.enter_context(socket.create_connection((host, self._address.port), 30))
        try:
            link = self._context.wrap_socket(connected, server_hostname=host, session=self._session)
            self.enter_context(link).sendall(_PUT)
            status = link.recv(4096)[9:12]
        except ssl.SSLError, ConnectionError:
            return b""
        self._session, self.has_resumed = self._session or link.session, bool(link.session_reused)
        return status


def skip_days(patch: pytest.MonkeyPatch, days: float) -> None:
    """Advance mosaik's clock and not OpenSSL's, which therefore still resumes its sessions."""
    now = time.time
    patch.setattr(time, "time", lambda: now() + days * 86_400)


@pytest.fixture(autouse=True)
def without_periodic_check(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(front, "EXPIRY_INTERVAL", 3600)


@pytest.mark.slow
@pytest.mark.parametrize("end", ["certificate", "authority", "name"])
async def test_resumed_session_writes_only_until_its_right_ends(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, end: str
) -> None:
    authority = Authority(tmp_path, days=10 if end == "certificate" else 1)
    member = await members.start(with_front(**authority.settings()))
    context = authority.context(None)
    context.load_cert_chain(authority.issue("writer", days=10 if end == "authority" else 1))
    with Visitor(etcd_address(member), context, ssl.TLSVersion.TLSv1_2) as visitor:
        assert [await visitor.put(), await visitor.put()] == [b"200", b"200"]
        assert visitor.has_resumed
        if end == "name":
            await revoke(member, "writer")
        else:
            skip_days(monkeypatch, 2)
        assert await visitor.put() == (b"403" if end == "name" else b"")


@pytest.mark.slow
async def test_port_with_client_certificates_resumes_no_session_of_tls_1_3(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority = Authority(tmp_path)
    member = await members.start(with_front(**authority.settings()))
    context = authority.context("writer")
    with Visitor(etcd_address(member), context, ssl.TLSVersion.TLSv1_3) as visitor:
        assert [await visitor.put(), await visitor.put()] == [b"200", b"200"]
        assert not visitor.has_resumed


async def test_session_whose_chain_is_forgotten_is_refused(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "_MAX_CHAINS", 1)
    authority = Authority(tmp_path)
    address = etcd_address(await members.start(with_front(**authority.settings())))
    with (
        Visitor(address, authority.context("writer"), ssl.TLSVersion.TLSv1_2) as first,
        Visitor(address, authority.context("operator"), ssl.TLSVersion.TLSv1_2) as second,
    ):
        assert [await each.put() for each in (first, second, first)] == [b"200", b"200", b""]


async def test_call_that_began_before_the_expiry_writes_nothing_after_it(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority = Authority(tmp_path)
    member = await members.start(with_front(**authority.settings()))
    async with connect(etcd_address(member), authority.context("writer")) as writer:
        put = writer.open("Put")
        await writer.call("Status")
        skip_days(monkeypatch, 2)
        await put.send(key=b"a")
        assert isinstance(await put.replies.get(), Failed)
    assert await member.group.query(Get("a")) is None


async def test_connection_loses_access_only_if_its_authority_is_removed(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "RELOAD_INTERVAL", 0.02)
    kept, removed, bundle = Authority(tmp_path), Authority(tmp_path, "old"), tmp_path / "bundle.pem"

    def trust(*authorities: Authority) -> None:
        draft = tmp_path / "draft.pem"
        draft.write_text("".join(Path(each.file).read_text() for each in authorities))
        draft.replace(bundle)

    trust(kept, removed)
    settings: dict[str, Any] = kept.settings() | {"client_ca_file": str(bundle)}
    member = await members.start(with_front(**settings))
    async with (
        connect(etcd_address(member), kept.context("writer")) as staying,
        connect(etcd_address(member), kept.context("writer", removed)) as leaving,
    ):
        await leaving.call("Put", key=b"a")
        trust(kept)
        await until(lambda: len(server_of(member)._authorities) == 1)
        await staying.call("Put", key=b"a")
        await asyncio.gather(leaving.call("Put", key=b"b"), return_exceptions=True)
    assert await member.group.query(Get("b")) is None


async def test_self_signed_certificate_in_the_file_of_authorities_is_accepted(
    members: Members, tmp_path: Path
) -> None:
    authority, own = Authority(tmp_path), self_signed(tmp_path, "writer")
    settings: dict[str, Any] = authority.settings() | {"client_ca_file": own}
    member, context = await members.start(with_front(**settings)), authority.context(None)
    context.load_cert_chain(own)
    async with connect(etcd_address(member), context) as writer:
        await writer.call("Put", key=b"a")
        server = server_of(member)
        for visitor, _ in server._served.values():
            server._expire_if_untrusted(visitor)  # As after a reload of the files.
        await writer.call("Put", key=b"a")
