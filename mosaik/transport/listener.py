"""Accepts connections, and loses none of them when it is told to stop.

``loop.sock_accept`` in a task does: when the task is cancelled in the same turn of the loop in which a
connection arrives, the accepted socket is dropped without being closed. A reader callback has no such
moment: a socket is either still the kernel's, or handed over.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import Final

from mosaik._util.descriptors import track_loop, track_socket, tracking

__all__ = ["Listener"]

#: After a failure, such as no free descriptor, accepting rests for so many seconds: no event tells
#: when there is one again.
_RETRY_DELAY: Final = 0.1
#: Connections accepted in one turn of the event loop.
_ACCEPT_BATCH: Final = 16


class Listener:
    """Calls ``on_accept`` with each connection's socket, which is non-blocking and the callee's to close.

    Forked children do not keep these sockets.

    Args:
        listening: a socket that listens; closed with this.
        accepted: takes the sockets.
        failed: is told when a connection could not be accepted.
    """

    def __init__(
        self,
        listening: socket.socket,
        on_accept: Callable[[socket.socket], None],
        on_error: Callable[[OSError], None],
    ) -> None:
        self._socket = listening
        self._on_accept = on_accept
        self._on_error = on_error
        self._loop = asyncio.get_running_loop()
        self._retry_timer: asyncio.TimerHandle | None = None
        track_loop(self._loop)
        self._listen()

    def _listen(self) -> None:
        self._retry_timer = None
        self._loop.add_reader(self._socket, self._accept_pending)

    def _accept_pending(self) -> None:
        for _ in range(_ACCEPT_BATCH):
            try:
                with tracking:
                    accepted_socket, _ = self._socket.accept()
                    track_socket(accepted_socket.fileno())
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError as error:
                self._loop.remove_reader(self._socket)
                self._retry_timer = self._loop.call_later(_RETRY_DELAY, self._listen)
                self._on_error(error)
                return
            accepted_socket.setblocking(False)
            self._on_accept(accepted_socket)

    def close(self) -> None:
        """Accepts no more. Closing twice does nothing."""
        if self._retry_timer is not None:
            self._retry_timer.cancel()
            self._retry_timer = None
        if self._socket.fileno() >= 0:
            self._loop.remove_reader(self._socket)
            self._socket.close()
