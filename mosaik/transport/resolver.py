"""Resolution of peers' host names, in a dedicated thread pool.

A name may resolve to several nodes, including this one. The results are shuffled, because the
system sorts nearby hosts first, which would send all nodes to the same peer or to themselves.

A lookup cannot be cancelled, and a peer that announces a name controls how long its name server
takes. In the event loop's default executor, slow lookups would block store operations and the
application.
"""

import random
import socket
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from mosaik._system.gevent import unpatched
from mosaik._util.loops import start_in_thread
from mosaik._util.threads import LastingExecutor
from mosaik.transport.address import HostPort

#: Number of lookup threads. Further lookups wait.
_MAX_CONCURRENT_LOOKUPS: Final = 16
#: Maximum addresses of one name that are tried in one dial.
_MAX_HOSTS: Final = 32


class Resolver:
    """A host name resolver. It has threads only during lookups."""

    def __init__(self) -> None:
        self._threads = LastingExecutor(_MAX_CONCURRENT_LOOKUPS, "mosaik-lookup")

    async def resolve(self, address: HostPort) -> list[str]:
        """Return up to `_MAX_HOSTS` IP addresses in the order in which to try them, or raise `OSError`."""
        with suppress(ValueError):  # a host name
            ip_address(address.host)
            return [address.host]
        results = await start_in_thread(self._threads, lambda: _getaddrinfo(address))
        hosts = list(dict.fromkeys(results))
        return random.sample(hosts, min(len(hosts), _MAX_HOSTS))

    def close(self) -> None:
        """Cancel pending lookups. Closing twice has no effect."""
        self._threads.shutdown(wait=False, cancel_futures=True)


def _getaddrinfo(address: HostPort) -> list[str]:
    results = unpatched(socket, "getaddrinfo")(address.host, address.port, type=socket.SOCK_STREAM)
    return [str(sockaddr[0]) for *_, sockaddr in results]
