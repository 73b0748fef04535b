"""The TLS transport rejects unverified and malicious clients, and keeps serving others."""

import asyncio
import gc
import itertools
import logging
import re
import ssl
import weakref
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import SecretKey
from mosaik.transport import CloseReason, Link, certificates, connection, tls
from mosaik.transport.address import source_key
from mosaik.transport.frames import DATA, HEADER, HELLO, close_frame
from tests.platforms import needs_linux
from tests.transport.echo import NETWORK, Node, client_context, close_code, hello
from tests.waiting import until

# Clients without TLS.


@pytest.mark.slow_variants
@pytest.mark.parametrize("garbage", [b"GET / HTTP/1.1\r\n\r\n", bytes(5), b"\xff" * 70_000])
async def test_non_tls_client_is_rejected(
    node: Node, garbage: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    client = await node.raw()
    address = client.address
    client.writer.write(garbage)
    if garbage == bytes(5):
        client.writer.write_eof()
    await client.end()
    assert node.links == []
    assert f"{address} was not admitted" in caplog.text
    await node.assert_serving()


async def test_disconnect_during_handshake_is_logged_at_debug(
    node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    """A node disconnects like this when the address that it dialled now belongs to a different peer."""
    caplog.set_level(logging.DEBUG, logger="mosaik.transport")
    client = await node.raw()
    address = client.address
    client.writer.close()
    await until(lambda: address in caplog.text)
    assert f"{address} disconnected during the handshake" in caplog.text


async def test_client_stalling_before_tls_is_closed(
    node: Node, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(tls, "HANDSHAKE_TIMEOUT", 0.2)
    client = await node.raw()
    address = client.address
    await client.end()
    assert re.search(rf"{address} (stalled in the handshake|was not admitted)", caplog.text)
    monkeypatch.undo()
    await node.assert_serving()


@pytest.mark.slow
async def test_half_open_connections_are_bounded(
    node: Node, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(tls, "MAX_HALF_OPEN", 4)
    flood = [await node.raw() for _ in range(12)]
    ends = [asyncio.create_task(client.end()) for client in flood]
    for end in itertools.islice(asyncio.as_completed(ends), 8):
        await end
    assert "half-open" in caplog.text
    await node.assert_serving()
    await asyncio.gather(*ends)


@needs_linux("127.0.0.2")
async def test_flood_does_not_evict_client_from_another_address(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The slow client connects first and still completes its handshake after the flood."""
    monkeypatch.setattr(tls, "MAX_HALF_OPEN", 4)
    distant = await node.raw(source="127.0.0.2")
    flood = [await node.raw() for _ in range(50)]
    await distant.writer.start_tls(client_context(), server_hostname="")
    distant.writer.write(hello())
    assert len(await distant.reader.readexactly(len(hello()))) == len(hello())
    for client in (distant, *flood):
        client.writer.transport.abort()


async def test_eviction_within_one_source_is_not_oldest_first(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls, "MAX_HALF_OPEN", 32)
    flood = [await node.raw() for _ in range(64)]
    ends = [asyncio.create_task(client.end()) for client in flood]
    for end in itertools.islice(asyncio.as_completed(ends), 32):
        await end
    assert not all(end.done() for end in ends[:32])
    for client in flood:
        client.writer.transport.abort()
    await asyncio.gather(*ends)


@pytest.mark.parametrize(
    ("one", "other", "same"),
    [
        ("10.0.0.1", "10.0.0.1", True),
        ("10.0.0.1", "10.0.0.2", False),
        ("::ffff:10.0.0.1", "10.0.0.1", True),
        ("2001:db8::1", "2001:db8::ffff:0:0:2", True),
        ("2001:db8::1", "2001:db8:0:1::1", False),
        ("fe80::1%eth0", "fe80::2%eth0", True),
    ],
)
def test_source_key_is_ipv4_address_or_ipv6_prefix(one: str, other: str, same: bool) -> None:
    assert (source_key(one) == source_key(other)) is same


# Clients with TLS but without a valid certificate.


async def test_client_without_certificate_is_rejected(node: Node) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    client = await node.raw(context)
    client.writer.write(hello())
    assert await client.end() == b""
    assert node.links == []
    await node.assert_serving()


def self_signed(
    tmp_path: Path, key: Ed25519PrivateKey | ec.EllipticCurvePrivateKey, *, by_authority: bool
) -> ssl.SSLContext:
    authority, issuer = certificates._AUTHORITY_KEY, certificates._authority()
    certificate = (
        x509.CertificateBuilder()
        .subject_name(certificates._x509_name("me"))
        .issuer_name(issuer.subject if by_authority else certificates._x509_name("me"))
        .public_key(key.public_key())
        .serial_number(3)
        .not_valid_before(certificates._NOT_BEFORE)
        .not_valid_after(certificates._NOT_AFTER)
    )
    if by_authority:
        signed = certificate.sign(authority, None)
    elif isinstance(key, Ed25519PrivateKey):
        signed = certificate.sign(key, None)
    else:
        signed = certificate.sign(key, hashes.SHA256())
    from cryptography.hazmat.primitives import serialization as s

    path = tmp_path / "pair.pem"
    path.write_bytes(
        signed.public_bytes(s.Encoding.PEM)
        + key.private_bytes(s.Encoding.PEM, s.PrivateFormat.PKCS8, s.NoEncryption())
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.load_cert_chain(path)
    return context


async def test_certificate_from_another_authority_is_rejected(node: Node, tmp_path: Path) -> None:
    client = await node.raw(self_signed(tmp_path, Ed25519PrivateKey.generate(), by_authority=False))
    client.writer.write(hello())
    assert await client.end() == b""
    assert node.links == []
    await node.assert_serving()


async def test_certificate_with_non_ed25519_key_is_rejected(node: Node, tmp_path: Path) -> None:
    """The public authority can sign any key, but only an Ed25519 key is a peer id."""
    key = ec.generate_private_key(ec.SECP256R1())
    client = await node.raw(self_signed(tmp_path, key, by_authority=True))
    client.writer.write(hello())
    assert close_code(await client.end()) == CloseReason.PROTOCOL_VIOLATION
    assert node.links == []
    await node.assert_serving()


async def test_certificate_with_invalid_version_is_rejected(node: Node, tmp_path: Path) -> None:
    """OpenSSL accepts X.509 version 2, but `cryptography` raises its own error type for it."""
    from cryptography.hazmat.primitives import serialization as s

    secret = SecretKey.generate()
    encoded = bytearray(certificates._leaf(secret).public_bytes(s.Encoding.DER))
    encoded[encoded.index(b"\xa0\x03\x02\x01\x02") + 4] = 1
    size = int.from_bytes(encoded[6:8], "big")  # of the signed part, which begins at 4
    encoded[-64:] = certificates._AUTHORITY_KEY.sign(bytes(encoded[4 : 8 + size]))
    path = tmp_path / "old.pem"
    path.write_bytes(
        ssl.DER_cert_to_PEM_cert(bytes(encoded)).encode()
        + secret.private_key.private_bytes(s.Encoding.PEM, s.PrivateFormat.PKCS8, s.NoEncryption())
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.load_cert_chain(path)
    client = await node.raw(context)
    client.writer.write(hello())
    assert close_code(await client.end()) == CloseReason.PROTOCOL_VIOLATION
    assert node.links == []
    await node.assert_serving()


async def test_certificate_is_unusable_without_its_private_key(tmp_path: Path) -> None:
    """A client cannot impersonate a peer by copying its certificate."""
    from cryptography.hazmat.primitives import serialization as s

    victim, thief = SecretKey.generate(), SecretKey.generate()
    path = tmp_path / "stolen.pem"
    path.write_bytes(
        certificates._leaf(victim).public_bytes(s.Encoding.PEM)
        + thief.private_key.private_bytes(s.Encoding.PEM, s.PrivateFormat.PKCS8, s.NoEncryption())
    )
    with pytest.raises(ssl.SSLError, match=r"KEY_VALUES_MISMATCH|key values mismatch"):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_cert_chain(path)


async def test_tls_1_2_is_rejected(node: Node) -> None:
    context = client_context()
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    with pytest.raises((ssl.SSLError, ConnectionError)):
        await node.raw(context)
    await node.assert_serving()


# Clients with a valid certificate and an invalid hello.


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    "first",
    [
        b"\x00" * 4096,
        b"GET / HTTP/1.1\r\n\r\n" * 100,
        HEADER.pack(20 << 20, DATA),
        HEADER.pack(0xFFFFFFFF, HELLO),
        HEADER.pack(4, DATA) + b"data",
        HEADER.pack(10, HELLO) + bytes(10),
        hello().replace(b"MSK\x01", b"MSK\x02"),
        hello()[:9] + b"\x00\x09" + hello()[11:],
        hello()[:-63] + b"\xff" * 63,
        hello() + hello(),
    ],
)
async def test_invalid_hello_is_rejected_with_a_reply(node: Node, first: bytes) -> None:
    client = await node.raw(client_context())
    client.writer.write(first)
    data = await client.end()
    assert data, "the client gets a close frame"
    await node.assert_serving()


async def test_oversized_frame_is_rejected_by_its_header(node: Node) -> None:
    client = await node.raw(client_context())
    client.writer.write(hello() + HEADER.pack(21 << 20, DATA))
    data = await client.end()
    answer = len(hello())
    assert close_code(data[answer:]) == CloseReason.PROTOCOL_VIOLATION
    assert node.links[0].closed
    await node.assert_serving()


async def test_unknown_frame_kind_closes_link(node: Node, caplog: pytest.LogCaptureFixture) -> None:
    client = await node.raw(client_context())
    client.writer.write(hello() + HEADER.pack(3, 77) + b"abc")
    data = await client.end()
    assert close_code(data[len(hello()) :]) == CloseReason.PROTOCOL_VIOLATION
    assert "violated the protocol: a frame of kind 77" in caplog.text
    await node.assert_serving()


async def test_rejection_of_other_network_does_not_reveal_network_id(node: Node) -> None:
    client = await node.raw(client_context())
    client.writer.write(hello(Digest("elsewhere")))
    data = await client.end()
    assert close_code(data) == CloseReason.DIFFERENT_NETWORK
    assert bytes(NETWORK) not in data
    assert node.links == []
    await node.assert_serving()


@pytest.mark.slow
async def test_client_stalling_before_hello_is_closed(
    node: Node, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(tls, "HANDSHAKE_TIMEOUT", 1.5)  # TLS must finish within it.
    client = await node.raw(client_context())
    client.writer.write(hello()[:20])
    await client.end()
    assert "stalled in the handshake" in caplog.text
    monkeypatch.undo()
    await node.assert_serving()


async def test_close_reason_is_sanitized_in_log(
    node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING)
    client = await node.raw(client_context())
    client.writer.write(close_frame(7, "\x1b[31mred\nalert\x00"))
    await client.end()
    assert r"\x1b[31mred\nalert\x00" in caplog.text
    assert "\x1b" not in caplog.text


# Connections that have ended, but still use memory.


async def test_refused_connection_counts_as_half_open_until_its_socket_is_closed(
    node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    client = await node.raw(client_context())
    client.writer.write(hello(Digest("another network")))
    client.writer.transport.pause_reading()  # type: ignore[attr-defined]  # it ignores the shutdown
    await until(lambda: "was not admitted" in caplog.text)
    assert len(node.transport._half_open) == 1
    client.writer.transport.abort()
    await until(lambda: not node.transport._half_open)


async def test_peer_that_closes_without_reading_leaves_no_unsent_data(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "LINGER", 0.05)
    monkeypatch.setattr(tls, "SHUTDOWN_TIMEOUT", 10.0)
    client = await node.raw(client_context())
    client.writer.write(hello())
    client.writer.transport.pause_reading()  # type: ignore[attr-defined]  # it is a full transport
    await until(lambda: node.links)
    (accepted,) = node.transport._connections
    node.links[0].send(bytes(16 << 20))
    await until(lambda: accepted._paused)
    client.writer.write(close_frame(0, ""))
    try:
        await until(lambda: node.links[0].closed)
        assert not accepted._out
        await until(accepted.lost.done, 5)
    finally:
        client.writer.transport.abort()


async def test_link_that_closes_in_its_handshake_is_freed_without_garbage_collection(
    node: Node,
) -> None:
    """Few objects hold its large buffers, so a large program may not collect them for a long time."""
    links = weakref.WeakSet[Link]()
    node.transport._accept = links.add
    gc.disable()
    try:
        client = await node.raw(client_context())
        client.writer.write(hello() + HEADER.pack(1000, DATA) + bytes(1000))
        await until(lambda: links)
        client.writer.transport.abort()
        await until(lambda: not links, 5)
    finally:
        gc.enable()


async def test_closed_link_frees_its_tls_state_while_its_owner_still_holds_it(node: Node) -> None:
    """An owner is often part of a reference cycle, which lasts until a full collection."""
    gc.disable()
    try:
        client = await node.raw(client_context())
        client.writer.write(hello())
        await until(lambda: node.links)
        [accepted] = node.transport._connections
        state = weakref.ref(accepted.transport.get_extra_info("ssl_object"))
        client.writer.transport.abort()
        await until(lambda: state() is None, 5)
    finally:
        gc.enable()


async def test_peer_of_a_lost_connection_raises_an_error_that_a_dial_reports(node: Node) -> None:
    client = await node.raw(client_context())
    client.writer.write(hello())
    await until(lambda: node.links)
    [accepted] = node.transport._connections
    client.writer.transport.abort()
    await accepted.lost
    with pytest.raises(ConnectionResetError):
        tls._remote(accepted)
