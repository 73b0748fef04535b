"""Finds free TCP ports for processes that start later, so that parallel tests never get the same port."""

import errno
import os
import random
import socket
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from itertools import chain, cycle, islice
from typing import Final

from mosaik._system.sockets import allow_rebinding

_BLOCK_SIZE: Final = 200
#: The first port of each block. All are below Linux's ephemeral range (32768 and up), so that an
#: outgoing connection cannot take the port of a process that is restarting.
_BLOCKS: Final = range(12_000, 32_000, _BLOCK_SIZE)


def free_ports(count: int) -> list[int]:
    """Return `count` distinct TCP ports that are currently free on 127.0.0.1.

    Each process cycles through its own block of 200 ports, so no other caller gets the returned ports while
    their server is starting or down.

    Raises:
        OSError: The block has too few free ports, or no block is left.
    """
    candidates = islice(_reused_ports(os.getpid()), _BLOCK_SIZE)
    ports = list(islice(filter(_is_free, candidates), count))
    if len(ports) < count:
        raise OSError(errno.EADDRINUSE, f"{count} ports are needed, and {len(ports)} are free")
    return ports


def unique_port() -> int:
    """Return a free TCP port of 127.0.0.1 that no other caller gets until this process exits.

    Raises:
        OSError: No block of ports is left.
    """
    return next(filter(_is_free, _unique_ports(os.getpid())))


@cache
def _reused_ports(_pid: int) -> Iterator[int]:
    return cycle(_claim_block())


@cache
def _unique_ports(_pid: int) -> Iterator[int]:
    return chain.from_iterable(iter(_claim_block, None))


def _claim_block() -> range:
    """Reserve a range of 200 TCP ports for this process until it exits, and return the range.

    The reservation is a UDP socket that is bound to the first port of the range, which no other process can
    then bind.
    """
    for first in random.SystemRandom().sample(_BLOCKS, len(_BLOCKS)):
        with socket.socket(type=socket.SOCK_DGRAM) as claim, suppress(OSError):
            claim.bind(("127.0.0.1", first))
            claim.detach()
            return range(first, first + _BLOCK_SIZE)
    raise OSError(errno.EADDRINUSE, f"{len(_BLOCKS)} other processes hold all blocks of ports")


def _is_free(port: int) -> bool:
    with socket.socket() as probe, suppress(OSError):
        allow_rebinding(probe)
        probe.bind(("127.0.0.1", port))
        return True
    return False
