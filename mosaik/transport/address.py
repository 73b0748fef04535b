"""Network addresses in the form `host:port`, with IPv6 hosts in brackets."""

import socket
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final, NamedTuple, Self

from mosaik.errors import ConfigError, NetworkError

#: Maximum length of a DNS name, in characters.
_MAX_NAME: Final = 253


class HostPort(NamedTuple):
    """A host name or IP address, and a TCP port."""

    host: str
    port: int

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse `host:port` or `[ipv6]:port`, or raise `ConfigError`."""
        host, colon, port = text.rpartition(":")
        bracketed = host.startswith("[") and host.endswith("]")
        if bracketed:
            host = host[1:-1]
        is_valid = colon and _is_resolvable(host) and port.isascii() and port.isdigit()
        is_valid = is_valid and len(port) < 6 and int(port) < 1 << 16
        if not is_valid or (":" in host and not bracketed):
            raise ConfigError(
                f"{text!r} is not an address; write HOST:PORT, such as 10.0.0.1:4433 or [::1]:4433"
            )
        return cls(host, int(port))

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def _is_resolvable(host: str) -> bool:
    """Return True if `getaddrinfo` can take the host without raising an encoding error."""
    if not 0 < len(host) <= _MAX_NAME or not host.isprintable():
        return False
    try:
        host.encode("idna")  # as in `getaddrinfo`; rejects empty labels and those above 63 bytes
    except UnicodeError:
        return False
    return True


def is_host_name(host: str) -> bool:
    """Return True if the host is a name, and not an IP address."""
    try:
        ip_address(host)
    except ValueError:
        return True
    return False


def parse_ip(host: str) -> IPv4Address | IPv6Address:
    """Parse an IP address, or raise `ValueError`."""
    address = ip_address(host)
    # A dual-stack socket reports IPv4 addresses as IPv4-mapped IPv6 addresses.
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address


def accepted_versions(listening: socket.socket) -> tuple[int, ...]:
    """Return the IP versions in which a bound socket accepts connections."""
    bound = parse_ip(listening.getsockname()[0])
    if bound.version == 4 or not bound.is_unspecified:
        return (bound.version,)
    return (6,) if listening.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY) else (6, 4)


def source_key(host: str) -> bytes:
    """Return the key under which connection limits count the connections from an IP address.

    For IPv6 this is the /64 prefix, because one host usually controls all of it.
    """
    address = ip_address(host)
    if isinstance(address, IPv4Address):
        return address.packed
    # A dual-stack socket reports IPv4 clients as IPv4-mapped IPv6 addresses.
    return address.ipv4_mapped.packed if address.ipv4_mapped else address.packed[:8]


def check_local_address(host: str) -> None:
    """Raise `NetworkError` unless this machine can dial from an IP address."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_STREAM) as probe:
            probe.bind((host, 0))
    except OSError as error:
        raise NetworkError(
            f"cannot dial from {host}: {error.strerror}; source= must be an address of this machine"
        ) from error
