"""Loading the TLS files of the etcd port. These functions block, so they run on a thread."""

import hashlib
import ssl
import time
from pathlib import Path
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from mosaik._util.given_paths import refuse_secret
from mosaik.config import EtcdSection
from mosaik.errors import ConfigError
from mosaik.primitives.access import require_whole_words
from mosaik.primitives.session_header import MAX_NAME
from mosaik.protocol.reports.expiries import ExpiryReport
from mosaik.replica.expiries import expiry

#: What `cryptography` raises for a certificate that only OpenSSL can read.
UNREADABLE: Final = (ValueError, x509.InvalidVersion, UnsupportedAlgorithm)


class Tls(NamedTuple):
    """The etcd port's TLS files, as loaded at one time.

    ``stamp`` changes when the files change. ``is_in_date`` says whether the port's own certificate is
    within its period of validity. ``authorities`` has the `identify` of each certificate in
    ``client_ca_file``, or is empty if they cannot be read.
    """

    context: ssl.SSLContext
    expiries: tuple[ExpiryReport, ...]
    stamp: object
    is_in_date: bool
    authorities: frozenset[bytes]


def load_tls(settings: EtcdSection) -> Tls | None:
    """Load the files, or return None for a port without TLS. Raise `ConfigError` if they are unusable."""
    stamp = _stamp(settings)  # First, so that a change during the loading is noticed later.
    context = _load_context(settings)
    if context is None:
        return None
    chain, authorities = _periods(settings.cert_file), _periods(settings.client_ca_file)
    # A chain needs all its certificates, while a bundle may keep authorities that were replaced.
    periods = {
        "cert_file": min(chain, key=lambda period: period[1], default=None),
        "client_ca_file": max(authorities, key=lambda period: period[1], default=None),
    }
    expiries = tuple(expiry("certificate", name, *each) for name, each in periods.items() if each)
    is_in_date = all(start <= time.time() < end for start, end in chain[:1])
    trusted = frozenset(map(identify, _certificates(settings.client_ca_file)))
    return Tls(context, expiries, stamp, is_in_date, trusted)


def identify(authority: x509.Certificate) -> bytes:
    """Return a hash of an authority's public key, which stays the same when its certificate is extended."""
    key = authority.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(key).digest()


def reload_tls(settings: EtcdSection, current: Tls) -> Tls | None:
    """Return the newly loaded TLS files if they have changed since ``current`` was loaded, or else None.

    Raise `ConfigError` if the new files are unusable, or if their certificate has expired or is not valid
    yet.
    """
    renewed = None if _stamp(settings) == current.stamp else load_tls(settings)
    if renewed is not None and not renewed.is_in_date:
        raise ConfigError(
            f"[etcd] cert_file {settings.cert_file} has expired or is not valid yet; "
            "renew it, or check the clock"
        )
    return renewed


def _stamp(settings: EtcdSection) -> object:
    paths = settings.cert_file, settings.key_file, settings.client_ca_file
    try:
        found = [Path(path).stat() for path in paths if path]
    except OSError:
        return None  # Loading them names the file.
    return [(each.st_ino, each.st_size, each.st_mtime_ns, each.st_ctime_ns) for each in found]


def _certificates(path: str | None) -> list[x509.Certificate]:
    try:
        found = x509.load_pem_x509_certificates(Path(path).read_bytes()) if path else []
        for each in found:
            each.public_key()
    except (OSError, *UNREADABLE):
        return []  # OpenSSL has accepted the file, and reads more forms. It is served, but not watched.
    return found


def _periods(path: str | None) -> list[tuple[float, float]]:
    """Return the start and the end of the validity of each certificate in a file, in seconds since 1970."""
    return [
        (each.not_valid_before_utc.timestamp(), each.not_valid_after_utc.timestamp())
        for each in _certificates(path)
    ]


def _load_context(settings: EtcdSection) -> ssl.SSLContext | None:
    certificate, key, authority = settings.cert_file, settings.key_file, settings.client_ca_file
    if not (certificate or key or authority or settings.clients):
        return None
    if not (certificate and key):
        raise ConfigError("TLS for the etcd front needs [etcd] cert_file and key_file")
    if bool(authority) != bool(settings.clients):
        raise ConfigError(
            "a front with client certificates needs [etcd] cert_file, key_file and client_ca_file, "
            "and in [etcd.clients] a line such as "
            'NAME = { role = "write" } for the common name of each client\'s certificate'
        )
    for name, client in settings.clients.items():
        if not 0 < len(name.encode()) <= MAX_NAME:
            raise ConfigError(f"[etcd.clients] {name!r}: use a name of 1 to {MAX_NAME} bytes")
        if not all(client.prefixes):
            raise ConfigError(
                f"[etcd.clients] {name!r}: an empty prefix covers every key. If you mean that, leave out "
                "prefixes"
            )
        if not client.partial_prefixes:
            choice = f"add partial_prefixes = true to {name!r} in [etcd.clients]"
            require_whole_words(client.prefixes, choice)
    for path in (certificate, key, authority or ""):
        refuse_secret(path, "each TLS file of [etcd]")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.options |= ssl.OP_NO_RENEGOTIATION
    # gRPC clients offer only h2. Others, such as curl, offer both and must stay on HTTP/1.1.
    context.set_alpn_protocols(["http/1.1", "h2"])
    files = f"cert_file {certificate} with key_file {key}"
    try:
        context.load_cert_chain(certificate, key, password="")
        if authority:
            files = f"client_ca_file {authority}"
            context.verify_mode = ssl.CERT_REQUIRED
            context.load_verify_locations(authority)
            # A resumed session would keep its old certificate, even if the client has a renewed one.
            context.options |= ssl.OP_NO_TICKET
            context.num_tickets = 0
    except OSError as error:
        remedy = "check the paths and permissions"
        if isinstance(error, ssl.SSLError):
            remedy = "use PEM files in UTF-8, and the certificate's own key without a passphrase"
        raise ConfigError(f"[etcd] {files} cannot be loaded: {error}; {remedy}") from error
    return context
