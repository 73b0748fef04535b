"""An accept loop that slows down during a burst of connections, and leaks no sockets when it is stopped.

When a server is at its connection limit, a new connection evicts one that has not yet proved to be
legitimate, so that idle connections lock nobody out. In a burst, that would close honest connections before
their first request is read. So while the connection to be evicted is younger than `_GRACE`, new ones stay in
the kernel's queue. That wait has a budget, which a flood exhausts: a flood can delay others by `_GRACE` at
its start, and is then accepted and evicted at full speed.

`loop.sock_accept` in a task can leak: if the task is cancelled in the iteration in which a
connection arrives, the accepted socket is dropped without being closed. With a reader callback,
each socket is either still in the kernel's queue or already passed to its owner.
"""

import asyncio
import contextlib
import errno
import socket
import time
from collections.abc import Callable
from typing import Final

from mosaik._system.descriptors import new_socket, track_loop, track_socket, tracking
from mosaik._system.holders import Held, port_holder
from mosaik._system.sockets import allow_rebinding, watch_readable
from mosaik._util.loops import run_in_thread
from mosaik._util.pacing import Budget
from mosaik.errors import NetworkError
from mosaik.transport.address import HostPort

#: Seconds to wait after a failed accept, for example when out of file descriptors. No event signals
#: that one is available again.
_RETRY_DELAY: Final = 0.1
#: Maximum connections accepted in one iteration of the event loop.
_ACCEPT_BATCH: Final = 16
#: The share of the loop's time for accepting. It is large, because a connection that waits in the
#: kernel's queue cannot be told from a stranger's.
_ACCEPT_SHARE: Final = 0.15
#: Seconds for which a connection is young, and the most for which a quiet port waits for young ones.
_GRACE: Final = 1.0
#: Seconds between the checks for room during that wait.
_ROOM_POLL: Final = 0.01


async def listening_socket(address: HostPort, setting: str) -> socket.socket:
    """Return a non-blocking TCP socket that listens on an address, or raise `NetworkError`.

    `setting` names the setting that chooses the address, for the error message. If the address is in
    use, the error's cause is a `Held`, which describes the process that uses it.
    """
    listener: socket.socket | None = None
    host = address.host
    try:
        # Not `loop.getaddrinfo`: uvloop's starts a thread pool that breaks a forked child's exit.
        results = await run_in_thread(
            lambda: socket.getaddrinfo(
                address.host, address.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
            )
        )
        family, _, _, _, sockaddr = results[0]
        host = str(sockaddr[0])
        listener = new_socket(family, protocol=socket.IPPROTO_TCP)
        allow_rebinding(listener)
        listener.bind(sockaddr)
        listener.listen(1024)
    except OSError as error:
        if listener is not None:
            with contextlib.suppress(OSError):
                listener.close()
        problem = f"cannot listen on {address}: {error.strerror}"
        remedy = (
            f"choose another address with {setting}, or let the system choose a port with port 0"
        )
        if error.errno != errno.EADDRINUSE:
            raise NetworkError(f"{problem}; {remedy}") from error
        holder = await run_in_thread(lambda: port_holder(host, address.port))
        held = Held(str(address), holder)
        raise NetworkError(f"{problem} by {holder}; free it, {remedy}") from held
    return listener


class Listener:
    """An accept loop that owns a listening socket. Forked children do not keep the accepted sockets.

    `on_accept` gets each accepted socket, which is non-blocking, and must close it. If it returns True,
    the next connection waits for the next iteration of the event loop.

    A server at its connection limit evicts one connection for each new one. `next_victim` returns the
    `time.monotonic` at which the next connection to be evicted was accepted, so that the listener can wait
    briefly if that was very recent. It returns None if the server has room, or has already answered that
    connection.
    """

    def __init__(
        self,
        listening: socket.socket,
        on_accept: Callable[[socket.socket], bool | None],
        on_error: Callable[[OSError], None],
        next_victim: Callable[[], float | None] = lambda: None,
    ) -> None:
        self._socket = listening
        self._next_victim = next_victim
        self._patience = Budget(burst=_GRACE)
        self._on_accept = on_accept
        self._on_error = on_error
        self._loop = asyncio.get_running_loop()
        self._retry_timer: asyncio.TimerHandle | None = None
        self._budget = Budget(burst=0.1, share=_ACCEPT_SHARE)
        track_loop(self._loop)
        self._listen()

    def _listen(self) -> None:
        self._retry_timer = None
        self._unwatch = watch_readable(self._loop, self._socket, self._on_readable)

    def _pause(self, seconds: float) -> None:
        self._unwatch()
        self._retry_timer = self._loop.call_later(seconds, self._listen)

    def _on_readable(self) -> None:
        if delay := self._budget.delay():
            self._pause(delay)
            return
        with self._budget.spending():
            self._accept_pending()

    def _must_wait_for_room(self) -> bool:
        accepted_at = self._next_victim()
        is_young = accepted_at is not None and time.monotonic() < accepted_at + _GRACE
        return is_young and not self._patience.delay()

    def _accept_pending(self) -> None:
        for _ in range(_ACCEPT_BATCH):
            if self._must_wait_for_room():
                self._patience.charge(_ROOM_POLL)
                self._pause(_ROOM_POLL)
                return
            try:
                with tracking:
                    accepted_socket, _ = self._socket.accept()
                    track_socket(accepted_socket.fileno())
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError as error:
                self._pause(_RETRY_DELAY)
                self._on_error(error)
                return
            accepted_socket.setblocking(False)
            if self._on_accept(accepted_socket):
                return

    def close(self) -> None:
        """Stop accepting and close the listening socket. Closing twice has no effect."""
        if self._retry_timer is not None:
            self._retry_timer.cancel()
            self._retry_timer = None
        if self._socket.fileno() >= 0:
            self._unwatch()
            self._socket.close()
