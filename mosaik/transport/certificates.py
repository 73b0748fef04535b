"""TLS contexts and the certificates that carry a node's public key.

Theory of operation
-------------------
A peer's id is its Ed25519 public key, and TLS 1.3 proves that a peer holds the private key of the
certificate that it presents. The certificate therefore only has to carry the key. However, Python's
`ssl` gives a server the client's certificate only after verifying it against a certificate
authority, and offers no hook to change that.

This module therefore defines an authority whose private key is a public constant. Any program can
sign a certificate with it, so **the authority's signature proves nothing**, and mosaik does not
rely on it. Authentication relies only on the key in the leaf certificate, which is compared with
the expected peer id.
"""

from __future__ import annotations

import os
import ssl
from datetime import UTC, datetime
from functools import cache
from tempfile import TemporaryFile
from typing import IO, Final

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.x509.oid import NameOID

from mosaik.errors import ConfigError, ProtocolViolation
from mosaik.primitives.ids import PeerId
from mosaik.primitives.peer import SecretKey

#: The authority's private key, which is public on purpose. See the theory of operation.
_AUTHORITY_SECRET: Final = b"mosaik: everyone knows this key."

# Certificates are valid at all times, so that a wrong clock cannot lock a node out.
_NOT_BEFORE: Final = datetime(1970, 1, 1, tzinfo=UTC)
_NOT_AFTER: Final = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)


def _x509_name(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


_AUTHORITY_NAME: Final = _x509_name("mosaik peers")


@cache
def _authority() -> tuple[Ed25519PrivateKey, x509.Certificate]:
    key = Ed25519PrivateKey.from_private_bytes(_AUTHORITY_SECRET)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(_AUTHORITY_NAME)
        .issuer_name(_AUTHORITY_NAME)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(_NOT_BEFORE)
        .not_valid_after(_NOT_AFTER)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(signs_certificates=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, None)
    )
    return key, certificate


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        key_cert_sign=signs_certificates,
        crl_sign=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _leaf(secret: SecretKey) -> x509.Certificate:
    authority, issuer = _authority()
    public = secret.private_key.public_key()
    return (
        x509.CertificateBuilder()
        .subject_name(_x509_name(secret.peer.hex()))
        .issuer_name(issuer.subject)
        .public_key(public)
        .serial_number(2)
        .not_valid_before(_NOT_BEFORE)
        .not_valid_after(_NOT_AFTER)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(signs_certificates=False), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(authority.public_key()),
            critical=False,
        )
        .sign(authority, None)
    )


def server_context(secret: SecretKey) -> ssl.SSLContext:
    """Return the context for accepting connections: TLS 1.3 only, client certificate required."""
    return _context(ssl.PROTOCOL_TLS_SERVER, secret)


def client_context(secret: SecretKey) -> ssl.SSLContext:
    """Return the context for dialling: TLS 1.3 only, presenting this node's certificate."""
    return _context(ssl.PROTOCOL_TLS_CLIENT, secret)


def _context(role: int, secret: SecretKey) -> ssl.SSLContext:
    context = ssl.SSLContext(role)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # a peer is identified by its key, not by its address
    context.verify_mode = ssl.CERT_REQUIRED
    authority = _authority()[1].public_bytes(serialization.Encoding.DER)
    context.load_verify_locations(cadata=authority)
    if role == ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = 0  # no session resumption: every link authenticates both keys
    _load_certificate(context, secret)
    return context


def _load_certificate(context: ssl.SSLContext, secret: SecretKey) -> None:
    pem = _leaf(secret).public_bytes(serialization.Encoding.PEM)
    pem += secret.private_key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
    try:
        with _file_in_memory() as file:
            file.write(pem)
            context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
    except OSError as error:
        raise ConfigError(f"the node's certificate cannot be loaded: {error}") from error


def _file_in_memory() -> IO[bytes]:
    """Return an anonymous in-memory file, because `load_cert_chain` accepts only paths."""
    if hasattr(os, "memfd_create"):
        return os.fdopen(os.memfd_create("mosaik-certificate"), "wb", buffering=0)
    # Portable Python builds, such as conda-forge's, target a C library without `memfd_create`.
    return TemporaryFile(buffering=0, dir="/dev/shm")


def read_peer_id(connection: ssl.SSLObject) -> PeerId:
    """Return the id of the remote peer after the TLS handshake.

    Raises:
        ProtocolViolation: The peer's certificate is missing, unreadable, or has no Ed25519 key.
    """
    encoded = connection.getpeercert(binary_form=True)
    if not encoded:
        raise ProtocolViolation("the peer presented no certificate")
    try:
        key = x509.load_der_x509_certificate(encoded).public_key()
    except Exception as error:  # this parser is stricter than OpenSSL and raises many types
        raise ProtocolViolation(f"the peer's certificate cannot be read: {error}") from error
    if not isinstance(key, Ed25519PublicKey):
        raise ProtocolViolation(f"the peer's key is {type(key).__name__}, not Ed25519")
    return PeerId.from_bytes(key.public_bytes_raw())
