"""A socket by which a user, or root, reaches a process of that user on the same host.

On Linux, the name is abstract. It needs no writable directory, is gone with its process, and is visible
outside a service's private ``/tmp``. It has no permissions either, so each end asks the kernel who the other
is. Elsewhere, the socket is a file in ``/tmp`` that only its owner may use. Windows has neither.
"""

import os
import socket
import struct
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from mosaik._system.descriptors import new_socket

HAS_LOCAL_SOCKETS: Final[bool] = sys.platform != "win32"
_IS_ABSTRACT: Final[bool] = sys.platform == "linux"
#: Unlike ``TMPDIR``, it is the same for every user.
_DIRECTORY: Final = "/tmp"  # noqa: S108 - each end checks the owner
_ROOT: Final = 0


def _address(name: str) -> str:
    return f"\0{name}" if _IS_ABSTRACT else f"{_DIRECTORY}/{name}"


def _new_socket() -> socket.socket:
    if sys.platform == "win32":
        raise OSError("Windows has no local sockets")
    else:
        return new_socket(socket.AF_UNIX)


def listen(name: str) -> socket.socket:
    """Return a non-blocking socket that listens under a name.

    Raises `OSError`, for example if another process already uses the name.
    """
    listener, address = _new_socket(), _address(name)
    try:
        if not _IS_ABSTRACT:
            _remove_abandoned(address)
        listener.bind(address)
        if not _IS_ABSTRACT:
            os.chmod(address, 0o600)  # Nobody can connect before `listen`.
        listener.listen()
    except OSError:
        listener.close()
        raise
    return listener


def _remove_abandoned(path: str) -> None:
    with _new_socket() as probe, suppress(FileNotFoundError):
        try:
            probe.connect(path)
        except ConnectionRefusedError:
            os.unlink(path)


def close(listener: socket.socket) -> None:
    """Close the result of `listen`, and free its name."""
    with listener, suppress(OSError):
        if not _IS_ABSTRACT:
            os.unlink(listener.getsockname())


def connect(name: str, timeout: float, *, owned: Path | None) -> socket.socket:
    """Connect to a process of this user, of root, or of the user who owns the path ``owned``.

    Raises:
        ConnectionRefusedError: No process listens. It may also be `FileNotFoundError`.
        PermissionError: The process belongs to another user.
        BlockingIOError: The listener's queue of connections has been full for ``timeout`` seconds.
    """
    connection, address = _new_socket(), _address(name)
    try:
        _connect_in_turn(connection, address, timeout)
        user = _user_of(connection) if _IS_ABSTRACT else os.lstat(address).st_uid
        _require_trusted(user, owned)
    except OSError:
        connection.close()
        raise
    return connection


def _connect_in_turn(connection: socket.socket, address: str, timeout: float) -> None:
    if sys.platform == "linux":  # Only a blocking socket waits for room in the listener's queue.
        timeval = struct.pack("ll", *divmod(round(timeout * 1_000_000), 1_000_000))
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, timeval)
        connection.setblocking(True)
    else:
        connection.settimeout(timeout)
    connection.connect(address)
    connection.settimeout(timeout)


def is_permitted(accepted: socket.socket) -> bool:
    """Return True if the process that has connected belongs to this user or to root."""
    return not _IS_ABSTRACT or _user_of(accepted) in _own_users()


def _require_trusted(user: int, owned: Path | None) -> None:
    # Anyone can take a name that is free, and would then be believed.
    if user not in _own_users() and (owned is None or owned.stat().st_uid != user):
        raise PermissionError(f"the process that answers belongs to the user {user}")


def _own_users() -> tuple[int, ...]:
    if sys.platform == "win32":
        return ()
    else:
        return _ROOT, os.geteuid()


def _user_of(connection: socket.socket) -> int:
    if sys.platform == "linux":
        layout = struct.Struct("iII")  # struct ucred
        credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, layout.size)
        return int(layout.unpack(credentials)[1])
    else:
        raise OSError("only Linux has abstract sockets")
