"""Socket options, and waiting for a socket on any event loop."""

import asyncio
import errno
import os
import select
import socket
import sys
from collections.abc import Callable
from typing import Final

from mosaik._system.gevent import has_gevent, wait_readable

#: Seconds between two looks at a socket. Windows' timers are no finer.
_POLL_INTERVAL: Final = 0.016
_UNREACHABLE: Final = (errno.ENETUNREACH, errno.EHOSTUNREACH, errno.ENETDOWN, errno.EHOSTDOWN)
#: ERROR_NETWORK_UNREACHABLE and ERROR_HOST_UNREACHABLE, for which Python has no `errno`.
_WINDOWS_UNREACHABLE: Final = (1231, 1232)


def is_unreachable(error: OSError) -> bool:
    return error.errno in _UNREACHABLE or getattr(error, "winerror", None) in _WINDOWS_UNREACHABLE


def system_message(error: OSError) -> str:
    """Return the system's text for a socket's error. On Windows, `os.strerror` does not know these."""
    if sys.platform != "win32" and error.errno and error.errno > 0:
        return os.strerror(error.errno)
    return str(error)


def allow_rebinding(listener: socket.socket) -> None:
    """Set ``SO_REUSEADDR``, so that a socket can bind to a port that only closed connections still occupy.

    On Windows this does nothing. Windows allows such a bind anyway, and the option would let two nodes listen
    on one port.
    """
    if sys.platform != "win32":
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def has_hung_up(sock: socket.socket) -> bool:
    """Return True if the peer has closed its end, even if data is still unread.

    Only Linux reports that, so on other systems the result is False.
    """
    if sys.platform == "linux" and hasattr(select, "POLLRDHUP"):
        poll = select.poll()
        poll.register(sock, select.POLLRDHUP)
        return bool(poll.poll(0))
    return False


def watch_readable(
    loop: asyncio.AbstractEventLoop, sock: socket.socket, callback: Callable[[], object]
) -> Callable[[], object]:
    """Call ``callback`` whenever a socket is readable, like `loop.add_reader`.

    Return a function that stops the calls. It must be called before the socket is closed.

    Windows' default loop cannot report readiness, so there the socket is polled. That is fast enough while a
    connection is being set up, but not for its regular traffic.
    """
    descriptor = sock.fileno()
    try:
        loop.add_reader(descriptor, callback)
    except NotImplementedError:
        return _Poller(loop, sock, callback).stop
    return lambda: loop.remove_reader(descriptor)


async def until_readable(sock: socket.socket) -> None:
    """Wait until a socket has data, or its peer has closed it."""
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    unwatch = watch_readable(loop, sock, ready.set)
    try:
        await ready.wait()
    finally:
        unwatch()


class Readability:
    """Lets a thread or a greenlet wait until a socket has data, or has been shut down."""

    def __init__(self, sock: socket.socket) -> None:
        self._descriptor = sock.fileno()
        self._poll: Callable[[float], object] | None = None
        # Except on Windows, `select` fails for a descriptor above 1023.
        if sys.platform != "win32" and not has_gevent():
            poll = select.poll()
            poll.register(sock, select.POLLIN)
            self._poll = poll.poll

    def wait(self, timeout: float) -> bool:
        """Wait until the socket is readable and return True, or return False after ``timeout`` seconds."""
        if has_gevent():
            return wait_readable(self._descriptor, timeout)
        if self._poll is None:
            return bool(select.select([self._descriptor], [], [], timeout)[0])
        return bool(self._poll(1000 * timeout))


class _Poller:
    def __init__(
        self, loop: asyncio.AbstractEventLoop, sock: socket.socket, callback: Callable[[], object]
    ) -> None:
        self._loop = loop
        self._socket = sock
        self._callback = callback
        self._next = loop.call_soon(self._poll)

    def _poll(self) -> None:
        if select.select([self._socket], [], [], 0)[0]:
            self._next = self._loop.call_soon(
                self._poll
            )  # First, so that the callback can stop it.
            self._callback()
        else:
            self._next = self._loop.call_later(_POLL_INTERVAL, self._poll)

    def stop(self) -> None:
        self._next.cancel()
