"""Selection of the addresses that a node announces when it listens on all interfaces.

Theory of operation
-------------------
A host may have several interfaces, and its peers may be behind any of them, with or without a
default route. The node therefore announces the addresses that are known to lead to peers:

1. The local address of each link that was established with another host, dialled or accepted. This
   covers bootstrap peers that are given by name, and the first node, which has no bootstrap
   addresses.
2. The address that the kernel would send from to each numeric bootstrap address.

Until there is such an address, the node announces the address of the default route, followed by
those of the other interfaces, or the loopback address if there is no other. It stops announcing
these guesses as soon as it can, because each address that drops packets costs a peer one timeout.

This module sends no packets and resolves no names.
"""

import socket
from collections.abc import Iterable, Iterator
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final

from mosaik._system.interfaces import interface_addresses
from mosaik.transport.address import HostPort, accepted_versions, parse_ip

type _Ip = IPv4Address | IPv6Address

#: Maximum number of announced addresses. A peer entry can hold 16.
_MAX_ADDRESSES: Final = 8
#: Documentation addresses (RFC 5737, RFC 3849), to which only a default route leads.
_DEFAULT_ROUTE_PROBES: Final = (IPv4Address("192.0.2.1"), IPv6Address("2001:db8::1"))


class AnnouncedAddresses:
    """The addresses to announce for a socket that listens on `0.0.0.0` or `[::]`.

    `source` is the IP address that the node dials from, if one is configured.
    """

    def __init__(
        self, listening: socket.socket, bootstrap: Iterable[HostPort], source: str | None
    ) -> None:
        self._port: int = listening.getsockname()[1]
        self._versions = accepted_versions(listening)
        self._source = source
        self._bootstrap: list[_Ip] = []
        for address in bootstrap:
            with suppress(ValueError):  # a host name
                self._bootstrap.append(parse_ip(address.host))
        self._link_hosts: list[_Ip] = []
        loopback = "127.0.0.1" if self._versions == (4,) else "::1"
        self._loopback = ip_address(loopback if _is_assigned(parse_ip(loopback)) else "127.0.0.1")
        self._cached = [self._loopback]

    def record_link(self, local: str, remote: str) -> None:
        """Record the local and remote IP addresses of an established link."""
        host = parse_ip(local)
        if (
            host != parse_ip(remote)
            and host not in self._link_hosts
            and self._filter_usable([host])
        ):
            self._link_hosts = [*self._link_hosts, host][-_MAX_ADDRESSES:]

    def current(self) -> tuple[str, ...]:
        """Return the addresses to announce, best first."""
        with suppress(OSError):  # out of file descriptors: keep the previous result
            self._cached = self._hosts()[:_MAX_ADDRESSES]
        return tuple(str(HostPort(str(host), self._port)) for host in self._cached)

    def _hosts(self) -> list[_Ip]:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            linked = [host for host in self._link_hosts if _is_assigned(host)]
            if known := self._filter_usable([*linked, *self._routes(self._bootstrap)]):
                return known
            default = sorted(self._routes(_DEFAULT_ROUTE_PROBES), key=lambda host: -host.version)
            return self._filter_usable([*default, *interface_addresses(probe)]) or [self._loopback]

    def _routes(self, targets: Iterable[_Ip]) -> Iterator[_Ip]:
        """Yield the local address of the route to each target that has a route."""
        for target in targets:
            with suppress(OSError), _datagram_socket(target) as probe:
                if self._source is not None:
                    probe.bind((self._source, 0))
                probe.connect((str(target), 9))
                yield parse_ip(probe.getsockname()[0])

    def _filter_usable(self, hosts: Iterable[_Ip]) -> list[_Ip]:
        """Return the distinct addresses that the socket listens on and that another host can dial."""
        return [
            host
            for host in dict.fromkeys(hosts)
            if host.version in self._versions
            and not host.is_loopback
            # unusable without the dialler's zone id
            and not (host.version == 6 and host.is_link_local)
        ]


def _datagram_socket(host: _Ip) -> socket.socket:
    family = socket.AF_INET if host.version == 4 else socket.AF_INET6
    return socket.socket(family, socket.SOCK_DGRAM)


def _is_assigned(host: _Ip) -> bool:
    with suppress(OSError), _datagram_socket(host) as probe:
        probe.bind((str(host), 0))
        return True
    return False
