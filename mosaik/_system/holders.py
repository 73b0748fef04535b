"""Finding the process that holds a lock file or listens on a port.

The result is used only to word an error message and to decide whether to wait. It never decides who gets the
resource.

Linux lists the descriptors of each process in ``/proc``, with their locks. That is exact, unlike the
process id in a lock file: that one may be stale, be from another container, or name a parent whose forked
child has kept the lock. Other systems have only the id in the file, and cannot tell who has a port.
"""

import os
import re
import struct
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import takewhile
from pathlib import Path
from typing import Final, NamedTuple

_PROC: Final = Path("/proc")
_HAS_PROC: Final[bool] = sys.platform == "linux"
#: The state of a listening socket in ``/proc/net/tcp``.
_LISTENING: Final = "0A"
#: A word that names a program. Options and URLs are not shown, because they may hold a password.
_PROGRAM_WORD: Final = re.compile(r"-m|[\w./][\w./-]*")


class Holder(NamedTuple):
    """A process that holds a resource. Its `str` is its name in messages."""

    name: str = "another process"
    is_self: bool = False
    is_ancestor: bool = False

    def __str__(self) -> str:
        return self.name


class Held(Exception):
    """Says which process is using a lock file, a port or a store.

    It is attached as the ``__cause__`` of the error that the user gets.
    """

    def __init__(self, resource: str, holder: Holder) -> None:
        super().__init__(str(holder))
        self.problem: Final = f"{resource} is in use by {holder}"
        self.holder: Final = holder


def this_process() -> Holder:
    return Holder(f"process {os.getpid()} (this one)", is_self=True)


def lock_holder(path: Path, noted: int | None) -> Holder:
    """Return the holder of a file's `flock`. `noted` is the process id in the file. This call blocks."""
    name = path.resolve().name

    def has_lock(descriptor: Path) -> bool:
        # Compare the name first, because `stat` can hang on an unrelated network file system.
        if descriptor.readlink().name != name or not descriptor.samefile(path):
            return False
        return "FLOCK" in (descriptor.parent.parent / "fdinfo" / descriptor.name).read_text()

    if found := _find(has_lock, likely=noted):
        return found
    if noted is None:
        return Holder()
    if _HAS_PROC:
        return Holder(f"a process that is not visible here, as in another container (id {noted})")
    return Holder(f"process {noted}", is_ancestor=noted == os.getppid())


def port_holder(host: str, port: int) -> Holder:
    """Return the process whose listening socket occupies this IP address and port. This call blocks."""
    sockets = set(_listening_sockets(ip_address(host), port))
    found = _find(lambda descriptor: descriptor.readlink().name in sockets) if sockets else None
    return found or Holder()


def _listening_sockets(wanted: IPv4Address | IPv6Address, port: int) -> Iterator[str]:
    for table in ("tcp", "tcp6") if _HAS_PROC else ():
        with suppress(OSError), (_PROC / "net" / table).open() as lines:
            for line in lines:
                fields = line.split()
                digits, _, port_digits = fields[1].partition(":")
                if fields[3] == _LISTENING and int(port_digits, 16) == port:
                    # The address is printed as 32-bit words in the machine's byte order.
                    words = struct.iter_unpack(">I", bytes.fromhex(digits))
                    bound = ip_address(b"".join(struct.pack("=I", *word) for word in words))
                    if _covers(bound, wanted) or _covers(wanted, bound):
                        yield f"socket:[{fields[9]}]"


def _covers(one: IPv4Address | IPv6Address, other: IPv4Address | IPv6Address) -> bool:
    return one.packed == other.packed or (one.is_unspecified and one.version >= other.version)


def _find(matches: Callable[[Path], bool], likely: int | None = None) -> Holder | None:
    """Return a process that has an open descriptor which ``matches`` accepts, or None.

    The ancestors of this process are searched first, because their children may have inherited the
    descriptor. The process with the id ``likely`` is searched before the remaining ones.
    """
    if not _HAS_PROC:
        return None
    with suppress(OSError):  # /proc is not mounted
        own = int((_PROC / "self").readlink().name)
        ancestors = list(_ancestors(own))
        everyone = [int(name) for name in os.listdir(_PROC) if name.isdigit()]
        for pid in (*reversed(ancestors), own, *([likely] if likely else []), *everyone):
            if _has_descriptor(pid, matches):
                if pid == own:
                    return this_process()
                return Holder(_name_of(pid), is_ancestor=pid in ancestors)
    return None


def _ancestors(pid: int) -> Iterator[int]:
    with suppress(OSError):  # it has ended, or is hidden
        while pid := int((_PROC / f"{pid}/stat").read_bytes().rpartition(b")")[2].split()[1]):
            yield pid


def _has_descriptor(pid: int, matches: Callable[[Path], bool]) -> bool:
    with suppress(OSError):  # it has ended, or belongs to another user
        for descriptor in (_PROC / f"{pid}/fd").iterdir():
            with suppress(OSError):  # it was closed
                if matches(descriptor):
                    return True
    return False


def _name_of(pid: int) -> str:
    with suppress(OSError), (_PROC / f"{pid}/cmdline").open("rb") as file:
        arguments = file.read(1024).decode(errors="replace").split("\0")
        if words := list(takewhile(_PROGRAM_WORD.fullmatch, arguments[:4])):
            return f"process {pid} ({' '.join(Path(word).name for word in words)})"
    return f"process {pid}"
