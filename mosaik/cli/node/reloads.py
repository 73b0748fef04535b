"""The requests to reload a node, by SIGHUP or by ``mosaik reload``, and their outcomes.

Theory of operation
-------------------
A signal has no answer, and a process id may be stale. The node's port leads to a member, which a deploy
replaces. So ``mosaik reload`` connects to a local socket of the process that would get the SIGHUP. It sends
`REQUEST`, and reads one `Result` as JSON. The connection ends without one if the node does.

The socket is named after the node's data directory, or without one after its configuration file. A node
listens as early as it can, and requests wait in the socket's queue until it has started.

One reload runs at a time. It answers the requests that arrived before it began. All later ones share the next
reload, because the one that runs may have read the files before their callers wrote them.

The two ends may be of different releases, so change none of the names that are sent.
"""

import asyncio
import hashlib
import os
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from enum import StrEnum
from pathlib import Path
from typing import Final, Self

import msgspec

from mosaik._system import local_socket
from mosaik._system.descriptors import track_socket
from mosaik._system.fs import is_file
from mosaik._system.service_manager import service_manager
from mosaik._util.logging import get_logger

_logger: Final = get_logger("mosaik.node")

REQUEST: Final = b"R"
#: The maximum length of a `Result`'s message in characters, and of its encoding in bytes.
MAX_MESSAGE: Final = 1 << 14
MAX_RESULT: Final = 8 * MAX_MESSAGE
#: Seconds until the next attempt to listen or to accept.
_RETRY_DELAY: Final = 1.0


class Outcome(StrEnum):
    """How a reload has ended. The help of ``mosaik reload`` describes each."""

    DEPLOYED = "deployed"
    UNCHANGED = "unchanged"
    REFUSED = "refused"
    OFFLINE = "offline"
    FAILED = "failed"
    DENIED = "denied"
    NO_NODE = "no_node"
    UNKNOWN = "unknown"


class Result(msgspec.Struct, frozen=True):
    """The outcome of a reload, with the message that ``mosaik reload`` prints."""

    outcome: Outcome
    message: str

    @property
    def is_success(self) -> bool:
        return self.outcome in (Outcome.DEPLOYED, Outcome.UNCHANGED)

    def despite(self, problems: Sequence[str]) -> Result:
        """Return this result with messages about further problems. Any problem makes a success fail."""
        outcome = Outcome.FAILED if problems and self.is_success else self.outcome
        return Result(outcome, "\n".join([*problems, self.message]))


UNCHANGED: Final = Result(Outcome.UNCHANGED, "the machine's code is unchanged")
DENIED: Final = Result(
    Outcome.DENIED, "the node belongs to another user; run this command as that user, or as root"
)


def home_of(data_dir: str | None, config_file: str | None) -> Path:
    """Return the path that identifies a node on this host, from which its reload socket gets its name.

    That is its data directory, or else its configuration file, or else the working directory.
    """
    return Path(data_dir or config_file or os.curdir).resolve()


def socket_name(home: Path) -> str:
    """Return the name of a node's reload socket, given the result of `home_of`.

    Raises `OSError` if that path does not exist.
    """
    # Containers that share a network may have one path for different directories. An editor replaces a file.
    status = (home.parent if is_file(home) else home).stat()
    identity = b"%d:%d:%b" % (status.st_dev, status.st_ino, bytes(home))
    return f"mosaik-reload-{hashlib.sha256(identity).hexdigest()[:32]}"


class Reloads:
    """Collects the requests to reload the code of a node, such as those of ``mosaik reload``.

    From `__enter__` on, it listens for requests on a local socket, if it can create one.
    """

    def __init__(self, data_dir: str | None, config_file: str | None) -> None:
        self._home: Final = home_of(data_dir, config_file)
        self._listener: socket.socket | None = None
        self._requested: Final = asyncio.Event()
        self._callers: list[asyncio.Future[Result]] = []
        #: Whether a request waits that came from outside, and not from ``--reload``.
        self._is_explicit = False
        #: Whether ``mosaik reload`` waits for the outcome of the reload that runs.
        self.is_awaited = False

    def __enter__(self) -> Self:
        self.listen()
        return self

    def __exit__(self, *_: object) -> None:
        self._close()

    def _close(self) -> None:
        if self._listener is not None:
            local_socket.close(self._listener)
            self._listener = None

    @property
    def is_requested(self) -> bool:
        """Whether a request waits for the next reload."""
        return self._requested.is_set()

    def request(self, *, is_explicit: bool = True) -> None:
        """Ask for a reload without waiting for it, so that its result is only logged.

        ``is_explicit`` is False if ``--reload`` has noticed an edit, and True if a user has asked.
        """
        self._is_explicit |= is_explicit
        self._requested.set()

    def listen(self) -> OSError | None:
        """Try to open the socket for ``mosaik reload``. Return the error if that fails, or else None.

        The data directory may not exist yet, or the node's previous process may still use the socket's name.
        """
        if self._listener is None and local_socket.HAS_LOCAL_SOCKETS:
            try:
                self._listener = local_socket.listen(socket_name(self._home))
            except OSError as error:
                return error
        return None

    async def serve(self, reload: Callable[[bool], Awaitable[Result | None]]) -> None:
        """Call ``reload`` for the requests that arrive, one call at a time, until cancelled.

        Its argument is True if a user has asked, and False if only ``--reload`` has noticed an edit. If
        another request is already waiting, ``reload`` may return None. The waiting callers then get the
        result of the next reload.
        """
        accepting = asyncio.create_task(self._accept())
        try:
            while True:
                await self._requested.wait()
                self._requested.clear()
                callers, self._callers = self._callers, []
                is_explicit, self._is_explicit = self._is_explicit, False
                self.is_awaited = bool(callers)
                with service_manager.extending_timeout("reload"):
                    result = await reload(is_explicit)
                if result is None:
                    self._callers += callers
                else:
                    for caller in callers:
                        caller.set_result(result)
        finally:
            accepting.cancel()
            await asyncio.wait([accepting])
            self._close()  # The next node needs the name as soon as it has the data directory.

    async def _accept(self) -> None:
        if error := self.listen():
            _logger.warning(
                "`mosaik reload` cannot reach this node while it cannot listen for %s: %s. Give "
                "each node a data_dir of its own, or send SIGHUP instead",
                self._home,
                error,
            )
        while self._listener is None:
            await asyncio.sleep(_RETRY_DELAY)
            self.listen()
        loop = asyncio.get_running_loop()
        async with asyncio.TaskGroup() as answers:
            while True:
                try:
                    connection, _ = await loop.sock_accept(self._listener)
                except OSError:  # The process may be out of descriptors.
                    await asyncio.sleep(_RETRY_DELAY)
                else:
                    track_socket(connection.fileno())
                    answers.create_task(self._answer(connection))
                    # Any user can keep the queue full, and `sock_accept` then never yields.
                    await asyncio.sleep(0)

    async def _answer(self, connection: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        with connection, suppress(OSError):  # The caller may have given up.
            if not local_socket.is_permitted(connection):
                result = DENIED
            elif await loop.sock_recv(connection, len(REQUEST)) == REQUEST:
                self._callers.append(caller := loop.create_future())
                self.request()
                result = await caller
            else:
                return
            shortened = Result(result.outcome, result.message[:MAX_MESSAGE])
            await loop.sock_sendall(connection, msgspec.json.encode(shortened) + b"\n")
