"""Addresses: ``host:port``, with IPv6 hosts in brackets."""

from __future__ import annotations

import socket
from ipaddress import IPv4Address, ip_address
from typing import Final, NamedTuple, Self

from mosaik.errors import BindError, ConfigError

__all__ = ["HostPort", "check_local_address", "source_key"]

#: Characters of a name in the domain name system.
_MAX_NAME: Final = 253


class HostPort(NamedTuple):
    """A host, by name or number, and a TCP port."""

    host: str
    port: int

    @classmethod
    def parse(cls, text: str) -> Self:
        """The address that a person wrote.

        Raises:
            ConfigError: it is not ``host:port``.
        """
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
    """Whether the system's resolver takes it at all: it raises for some of what is no name."""
    if not 0 < len(host) <= _MAX_NAME or not host.isprintable():
        return False
    try:
        host.encode("idna")  # as `getaddrinfo` does; refuses empty labels and those above 63 bytes
    except UnicodeError:
        return False
    return True


def source_key(host: str) -> bytes:
    """Names whoever can send from a numeric address: of IPv6 that is a network, for he has all of it."""
    address = ip_address(host)
    if isinstance(address, IPv4Address):
        return address.packed
    # Where IPv4 comes in by a socket for both, it is written as IPv6.
    return address.ipv4_mapped.packed if address.ipv4_mapped else address.packed[:8]


def check_local_address(host: str) -> None:
    """Finds out now whether this machine can dial from a numeric address.

    Raises:
        BindError: it cannot.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_STREAM) as probe:
            probe.bind((host, 0))
    except OSError as error:
        raise BindError(
            f"cannot dial from {host}: {error.strerror}; source= has to be an address of this machine"
        ) from error
