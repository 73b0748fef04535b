"""A certificate authority for tests of TLS."""

import ssl
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

CLIENTS = {
    "reader": {"role": "read"},
    "writer": {"role": "write"},
    "operator": {"role": "operator"},
    "app": {"role": "write", "prefixes": ["app/"]},
}


class Authority:
    """Issues certificates. Each client's or server's file holds a certificate and its key."""

    def __init__(self, directory: Path, name: str = "authority", days: float = 1) -> None:
        self._directory, self._name, self._key = (
            directory,
            name,
            ec.generate_private_key(ec.SECP256R1()),
        )
        self.file = self.issue(name, days)

    def issue(
        self, name: str, days: float = 1, *, is_authority: bool = True, host: str = "localhost"
    ) -> str:
        is_own = name == self._name
        key, now = (
            self._key if is_own else ec.generate_private_key(ec.SECP256R1()),
            datetime.now(UTC),
        )
        issuer, subject = (
            x509.Name.from_rfc4514_string(f"CN={each}") for each in (self._name, name)
        )
        is_authority &= is_own
        period = now - timedelta(days=1), now + timedelta(days=days)
        certificate = (
            x509.CertificateBuilder(
                issuer, subject, key.public_key(), x509.random_serial_number(), *period
            )
            .add_extension(x509.BasicConstraints(ca=is_authority, path_length=None), critical=True)
            .add_extension(
                x509.SubjectAlternativeName(
                    [x509.IPAddress(ip_address("127.0.0.1")), x509.DNSName(host)]
                ),
                False,
            )
            .sign(self._key, hashes.SHA256())
        )
        pem, path = serialization.Encoding.PEM, self._directory / f"{self._name}-{name}.pem"
        secret = key.private_bytes(
            pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        path.write_bytes(certificate.public_bytes(pem) + (b"" if is_authority else secret))
        return str(path)

    def server_only(self) -> dict[str, Any]:
        own = self.issue("server")
        return {"cert_file": own, "key_file": own}

    def settings(self) -> dict[str, Any]:
        return {**self.server_only(), "client_ca_file": self.file, "clients": CLIENTS}

    def context(self, name: str | None, issuer: Authority | None = None) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.file)
        context.set_alpn_protocols(["h2"])
        if name is not None:
            context.load_cert_chain((issuer or self).issue(name))
        return context


def self_signed(directory: Path, name: str) -> str:
    """Return a file with the key and the certificate of a client that has signed it, and is no authority."""
    return Authority(directory, name).issue(name, is_authority=False)
