"""Choose ports that a process can bind again after a restart."""

from __future__ import annotations

import random
import socket
from typing import Final

#: Below Linux's ephemeral range (32768 and up), so that an outgoing connection cannot take the port
#: of a process that is restarting.
_RANGE: Final = range(20_000, 32_000)


def free_ports(count: int) -> list[int]:
    """Return `count` distinct TCP ports that are currently free on 127.0.0.1. They are not reserved."""
    ports: list[int] = []
    for port in random.SystemRandom().sample(_RANGE, len(_RANGE)):
        if len(ports) == count:
            break
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            ports.append(port)
    return ports
