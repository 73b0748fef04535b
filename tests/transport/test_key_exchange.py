"""The choice of the key exchange, also on hosts that forbid the cheap one."""

import ssl

import pytest

from mosaik.primitives.peer import SecretKey
from mosaik.transport import TlsTransport, certificates, tls
from tests.transport.echo import NETWORK

_unrestricted = certificates.server_context


def only_p384(secret: SecretKey) -> ssl.SSLContext:
    context = _unrestricted(secret)
    context.set_ecdh_curve("secp384r1")
    return context


def test_x25519_is_preferred_unless_the_default_is_better() -> None:
    assert certificates.prefers_x25519() == (ssl.OPENSSL_VERSION_INFO < (3, 5))


def test_x25519_is_not_offered_by_a_host_that_forbids_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(certificates, "server_context", only_p384)
    assert not certificates.prefers_x25519.__wrapped__()


async def test_dial_reaches_a_peer_that_forbids_x25519(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tls, "server_context", only_p384)
    server, client = (TlsTransport(SecretKey.generate(), NETWORK) for _ in range(2))
    await server.start(lambda link: None)
    assert (await client.dial(server.addresses[0], "echo")).remote == server.peer
    await client.close()
    await server.close()
