"""Routes each incoming connection (link) or stream to the group that its first frame names."""

import asyncio
from collections.abc import Callable
from typing import Final

from mosaik._util.logging import RateLimitedLog, get_logger
from mosaik.errors import LinkClosed
from mosaik.primitives.ids import Digest
from mosaik.replica.bonds.connection import MAX_HANDSHAKES
from mosaik.replica.bonds.handshake import HandshakeFailed, receive
from mosaik.replica.bonds.mesh import HANDSHAKE_TIMEOUT, Mesh
from mosaik.replica.bonds.wire import start_codec
from mosaik.transport.contract import CloseReason, Link
from mosaik.transport.multiplex import Substream

_limited_log: Final = RateLimitedLog(get_logger("mosaik.groups"))

#: Limits on links whose handshake has not finished, in total and per peer. At a limit, the oldest link is
#: closed: an honest handshake takes milliseconds, so the oldest links are the stalled ones.
_MAX_HALF_OPEN: Final = 256
_MAX_HALF_OPEN_PER_PEER: Final = 8
#: The limit per peer for the streams of a shared connection. Such a peer has proved some group's key.
_MAX_HALF_OPEN_STREAMS: Final = 2 * MAX_HANDSHAKES


class Acceptor:
    """Reads the first frame of each incoming connection, and passes the connection to the group it names.

    A node has one acceptor for all its groups. ``on_refused`` is called when a connection is refused without
    reaching a group.
    """

    def __init__(
        self, find_mesh: Callable[[Digest], Mesh | None], on_refused: Callable[[CloseReason], None]
    ) -> None:
        self._find_mesh = find_mesh
        self._on_refused = on_refused
        self._half_open: dict[asyncio.Task[None], Link] = {}
        self._closed = False

    def accept(self, link: Link) -> None:
        if self._closed:
            link.close(CloseReason.CANCELLED, "the node is shutting down")
            return
        self._enforce_limits(link)
        task = asyncio.get_running_loop().create_task(
            self._route(link), name=f"mosaik handshake {link.remote.short}"
        )
        self._half_open[task] = link
        task.add_done_callback(lambda done: self._half_open.pop(done, None))

    def _enforce_limits(self, link: Link) -> None:
        same_peer = [task for task, other in self._half_open.items() if other.remote == link.remote]
        per_peer = (
            _MAX_HALF_OPEN_STREAMS if isinstance(link, Substream) else _MAX_HALF_OPEN_PER_PEER
        )
        limits = ((same_peer, per_peer), (list(self._half_open), _MAX_HALF_OPEN))
        for tasks, limit in limits:
            if len(tasks) >= limit:
                oldest = self._half_open.pop(tasks[0], None)
                if oldest is not None:
                    self._refuse(oldest, CloseReason.TOO_MANY, "too many handshakes at once")
                    tasks[0].cancel()

    async def _route(self, link: Link) -> None:
        try:
            start = await receive(link, start_codec, HANDSHAKE_TIMEOUT)
        except HandshakeFailed as error:
            _limited_log.warning("%s sent an invalid handshake: %s", link.remote.short, error)
            self._refuse(link, error.code, str(error)[:200])
        except TimeoutError:
            self._refuse(link, CloseReason.TIMEOUT, "the handshake timed out")
        except LinkClosed:
            return
        except asyncio.CancelledError:
            link.close(CloseReason.CANCELLED, "the node is shutting down")
            raise
        else:
            mesh = self._find_mesh(Digest.from_bytes(start.group))
            if mesh is None:
                self._refuse(link, CloseReason.GROUP_NOT_FOUND, "this group is not running here")
            else:
                await mesh.accept(link, start)

    def _refuse(self, link: Link, code: CloseReason, reason: str) -> None:
        self._on_refused(code)
        link.close(code, reason)

    def close(self) -> None:
        """Refuse further links and cancel the handshakes in progress."""
        self._closed = True
        for task in list(self._half_open):
            task.cancel()

    async def wait_closed(self) -> None:
        await asyncio.gather(*self._half_open, return_exceptions=True)
