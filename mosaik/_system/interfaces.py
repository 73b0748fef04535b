"""The host's network interfaces and their addresses.

On Linux the kernel is asked directly, because only it reports which interfaces have a carrier (a live link).
"""

import socket
import struct
import sys
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import Final

#: From netdevice(7).
_SIOCGIFFLAGS: Final = 0x8913
_SIOCGIFADDR: Final = 0x8915
_IFF_RUNNING: Final = 0x40
_IFREQ: Final = struct.Struct("16s24x")


def is_running(probe: socket.socket, interface: str) -> bool:
    """Return False if a network interface is known to be missing, down or without a carrier."""
    if sys.platform == "linux":
        import fcntl

        with suppress(OSError):
            reply = fcntl.ioctl(probe, _SIOCGIFFLAGS, _IFREQ.pack(interface.encode()))
            return bool(struct.unpack_from("H", reply, 16)[0] & _IFF_RUNNING)
        return False
    else:
        return True


def interface_addresses(probe: socket.socket) -> Iterator[IPv4Address | IPv6Address]:
    """Yield at least the primary IPv4 address and the IPv6 addresses of each running interface."""
    if sys.platform == "linux":
        import fcntl

        running: set[str] = set()
        for _, name in socket.if_nameindex():
            request = _IFREQ.pack(name.encode())
            with suppress(OSError):  # the interface was removed, or has no IPv4 address
                if is_running(probe, name):
                    running.add(name)
                    yield IPv4Address(fcntl.ioctl(probe, _SIOCGIFADDR, request)[20:24])
        with suppress(FileNotFoundError):  # IPv6 is turned off
            for line in Path("/proc/thread-self/net/if_inet6").read_text().splitlines():
                digits, *_, name = line.split()
                if name in running:
                    yield IPv6Address(int(digits, 16))
    else:
        import ifaddr

        for adapter in ifaddr.get_adapters():
            for each in adapter.ips:
                address = ip_address(each.ip if isinstance(each.ip, str) else each.ip[0])
                if not address.is_link_local:  # Windows gives one to each unplugged adapter.
                    yield address
