"""The check whether a node listens where its peers can reach it.

The bootstrap addresses show where the peers are: on other hosts or on this one, and in which address
family. The result is only a likely cause. A node that nobody can dial still works while it can dial
the others, and a proxy may forward connections to it. So callers report it only when something fails.
"""

import socket
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv6Address

from mosaik.transport.address import HostPort, accepted_versions, is_host_name, parse_ip


class ListenCheck:
    """A comparison of a listening socket with the hosts of the node's bootstrap addresses.

    Args:
        listening: The bound socket.
        host: The host of the `listen` setting, which may be a name.

    Attributes:
        problem: Sentences that say why peers cannot reach the socket and what to change, or "".
    """

    def __init__(self, listening: socket.socket, host: str) -> None:
        self._bound = HostPort(*listening.getsockname()[:2])
        self._versions = accepted_versions(listening)
        self._host = host
        self._peers: dict[HostPort, list[IPv4Address | IPv6Address]] = {}
        self.problem = self._find_problem()

    def record(self, bootstrap: HostPort, hosts: Iterable[str]) -> None:
        """Record the IP addresses to which a bootstrap address has resolved."""
        self._peers[bootstrap] = [parse_ip(host) for host in hosts]
        self.problem = self._find_problem()

    def _find_problem(self) -> str:
        versions = {ip.version for hosts in self._peers.values() for ip in hosts}
        wildcard = HostPort("::" if versions == {6} else "0.0.0.0", self._bound.port)  # noqa: S104 - advice
        if parse_ip(self._bound.host).is_loopback and self._has_remote_peers():
            origin = (
                f", because {self._host} resolves to it here" if is_host_name(self._host) else ""
            )
            return (
                f"This node listens on the loopback address {self._bound}{origin}. Other hosts cannot "
                f'reach it there. Set listen to "{wildcard}", or to an IP address that they can reach.'
            )
        if versions and versions.isdisjoint(self._versions):
            return (
                f"This node listens only on IPv{self._versions[0]}, at {self._bound}, but its bootstrap "
                f"addresses are all IPv{min(versions)}, so its peers probably cannot reach it. Set listen "
                f'to an IPv{min(versions)} address, or to "{wildcard}" for all interfaces.'
            )
        return ""

    def _has_remote_peers(self) -> bool:
        if not self._peers:
            # The first node may list no peers. With a name like "app1", it expects other hosts.
            return is_host_name(self._host) and "localhost" not in self._host.lower()
        return any(
            not any(ip.is_loopback or ip.is_unspecified for ip in hosts)
            for hosts in self._peers.values()
        )
