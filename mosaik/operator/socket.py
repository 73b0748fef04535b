"""The Unix socket in a node's data directory, restricted to the node's user.

A socket address holds at most 107 bytes, and data directories can have longer paths. The socket is
therefore addressed through an open descriptor of the directory. Both sides check the other's user
id with the kernel, because another user may have replaced the socket file.
"""

from __future__ import annotations

import os
import socket
import stat
import struct
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from mosaik._util.descriptors import new_socket
from mosaik.errors import ConfigError, DialError

SOCKET_NAME: Final = "node.sock"
#: Seconds to wait for a connection.
_TIMEOUT: Final = 10.0
_BACKLOG: Final = 8
_CREDENTIALS: Final = struct.Struct("iII")


def create_listener(data_dir: Path, *, allow_group_access: bool = False) -> socket.socket:
    """Create the node's listening socket, replacing a stale one left by a killed node.

    Args:
        data_dir: The node's data directory. This process must hold its lock.
        allow_group_access: Also replace another user's socket. On a group-shared volume, the
            previous node may have run under another user id.

    Raises:
        ConfigError: The path is taken by something other than a socket, or by another user's
            socket.
        OSError: The file system does not support sockets.
    """
    with _open_directory(data_dir) as directory:
        _remove(directory, data_dir / SOCKET_NAME, any_owner=allow_group_access)
        listening = new_socket(socket.AF_UNIX)
        try:
            # On Linux, bind() gives the file the mode of the unbound socket.
            os.fchmod(listening.fileno(), 0o600)
            listening.bind(_address(directory))
            listening.listen(_BACKLOG)
        except BaseException:  # close the socket on any failure
            listening.close()
            raise
        return listening


def remove_socket(data_dir: Path) -> None:
    """Remove the node's own socket, if it exists.

    Raises:
        ConfigError: The path is taken by something other than this user's socket.
    """
    with _open_directory(data_dir) as directory:
        _remove(directory, data_dir / SOCKET_NAME)


def connect_socket(data_dir: Path) -> socket.socket:
    """Connect to the node that runs in a data directory. Blocks.

    Raises:
        DialError: No node runs there, or the socket or its listener belongs to an unexpected user.
    """
    path = data_dir / SOCKET_NAME
    try:
        with _open_directory(data_dir) as directory:
            owner = _socket_owner(directory, path)
            if owner not in {os.geteuid(), os.fstat(directory).st_uid}:
                raise DialError(
                    f"{path} belongs to user {owner}, who is neither you nor the directory's owner"
                )
            connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            try:
                connection.settimeout(_TIMEOUT)
                connection.connect(_address(directory))
                if (uid := peer_uid(connection)) != owner:
                    raise DialError(
                        f"the listener at {path} runs as user {uid}, not as the socket's owner"
                    )
            except BaseException:  # close the socket on any failure
                connection.close()
                raise
            return connection
    except (FileNotFoundError, ConnectionRefusedError, NotADirectoryError) as error:
        raise DialError(
            f"no `mosaik node` runs in {data_dir}. For a stopped node, use `mosaik log`. "
            "A node that is embedded in another program has no control socket; "
            "use `mosaik status`, or `group.backup()` in that program"
        ) from error
    except (OSError, ConfigError) as error:
        raise DialError(f"cannot connect to the node in {data_dir}: {error}") from error


def peer_uid(connection: socket.socket) -> int:
    """Return the user id of the process at the other end of a connection."""
    size = _CREDENTIALS.size
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, size)
    uid: int = _CREDENTIALS.unpack(credentials)[1]
    return uid


@contextmanager
def _open_directory(data_dir: Path) -> Generator[int]:
    directory = os.open(data_dir, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield directory
    finally:
        os.close(directory)


def _address(directory: int) -> str:
    return f"/proc/self/fd/{directory}/{SOCKET_NAME}"


def _socket_owner(directory: int, path: Path) -> int:
    """Return the user id of the socket file's owner, without following symbolic links.

    Raises:
        ConfigError: The file is not a socket.
    """
    status = os.stat(SOCKET_NAME, dir_fd=directory, follow_symlinks=False)
    if not stat.S_ISSOCK(status.st_mode):
        raise ConfigError(f"{path} is not a socket; remove it, or give the node another data_dir")
    return status.st_uid


def _remove(directory: int, path: Path, *, any_owner: bool = False) -> None:
    try:
        owner = _socket_owner(directory, path)
    except FileNotFoundError:
        return
    if owner != os.geteuid() and not any_owner:
        raise ConfigError(
            f"{path} belongs to user {owner}; remove it, run as its owner, or set allow_group_access"
        )
    os.unlink(SOCKET_NAME, dir_fd=directory)
