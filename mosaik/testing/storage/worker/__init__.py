"""Worker processes that use a store and can be killed, traced or given resource limits.

`client` is the side that the rules use. `server` runs in the child processes. The two talk over a
`SOCK_SEQPACKET` socket: a request is a JSON list of a command name and its arguments, and a reply
is one line of text.
"""

from typing import Final

#: The maximum size of a request or a reply, in bytes.
MAX_PACKET_SIZE: Final = 1 << 17
