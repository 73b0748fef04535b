"""Connecting a socket without the help of threads."""

import asyncio
import os
import socket
import sys


async def connect(sock: socket.socket, ip: str, port: int) -> None:
    """Connect a non-blocking socket, or raise `OSError`.

    uvloop's ``sock_connect`` looks up even an IP address in libuv's thread pool, whose threads are not
    safe in a process that forks.
    """
    loop = asyncio.get_running_loop()
    if sys.platform == "win32":  # Its default loop has no `add_writer`, and nothing forks.
        await loop.sock_connect(sock, (ip, port))
    else:
        try:
            sock.connect((ip, port))
        except BlockingIOError, InterruptedError:
            writable, descriptor = asyncio.Event(), sock.fileno()
            loop.add_writer(descriptor, writable.set)
            try:
                await writable.wait()
            finally:
                loop.remove_writer(descriptor)
            if code := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise OSError(code, os.strerror(code)) from None
