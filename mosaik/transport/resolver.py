"""Host names of other nodes become addresses, in threads of our own.

A name may stand for several nodes, and this one may be among them. Chance says which are tried first: the
system's own order begins with what is near, so that all nodes would go to the same one, or to themselves.

A lookup cannot be cancelled, and whoever names a host decides how long its name server takes to answer. On
the event loop's own threads such lookups would keep those waiting that open stores, and the application's.
"""

from __future__ import annotations

import asyncio
import random
import socket
from concurrent.futures import ThreadPoolExecutor
from ipaddress import ip_address
from typing import Final

from mosaik.transport.address import HostPort

__all__ = ["Resolver"]

#: Names that are looked up at the same time; others wait.
_MAX_CONCURRENT_LOOKUPS: Final = 16
#: Addresses of one name that are tried in one dial.
_MAX_HOSTS: Final = 8


class Resolver:
    """Looks up names; its threads begin with the first."""

    def __init__(self) -> None:
        self._threads = ThreadPoolExecutor(
            _MAX_CONCURRENT_LOOKUPS, thread_name_prefix="mosaik-lookup"
        )

    async def resolve(self, address: HostPort) -> list[str]:
        """The numeric hosts that an address names, or some of them, in the order in which to try them.

        Raises:
            OSError: the name is not known.
        """
        try:
            ip_address(address.host)
        except ValueError:
            pass
        else:
            return [address.host]
        loop = asyncio.get_running_loop()
        results = await loop.run_in_executor(self._threads, _getaddrinfo, address)
        hosts = list(dict.fromkeys(results))
        return random.sample(hosts, min(len(hosts), _MAX_HOSTS))

    def close(self) -> None:
        """Looks nothing up any more. Closing twice does nothing."""
        self._threads.shutdown(wait=False, cancel_futures=True)


def _getaddrinfo(address: HostPort) -> list[str]:
    results = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    return [str(sockaddr[0]) for *_, sockaddr in results]
