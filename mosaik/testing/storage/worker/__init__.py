"""Worker processes that use a store and can be killed, traced or given resource limits.

`client` is the side that the rules use. `server` runs in the child processes. The two talk over a
`SOCK_SEQPACKET` socket: a request is a JSON list of a command name and its arguments, and a reply
is one line of text.
"""

from typing import Final

from mosaik._system.prctl import IS_LINUX
from mosaik.testing.storage.errors import NotVerifiable

#: The maximum size of a request or a reply, in bytes.
MAX_PACKET_SIZE: Final = 1 << 17


def require_linux() -> None:
    """Raise `NotVerifiable` on a system that cannot run workers."""
    if not IS_LINUX:
        raise NotVerifiable("the kit needs Linux to kill, trace or limit a store's process")
