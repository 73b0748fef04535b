"""A TLS link that a thread reads and writes itself, without the event loop.

Theory of operation
-------------------
The link is opened on the event loop. Afterwards, one thread at a time calls `send` and `pump`. Any thread
may call `close`, which shuts the socket down and so ends a wait in `pump`. The descriptor stays open until
`release`, because another socket could otherwise get its number while a thread still uses it.

The socket never blocks, and TLS works in memory. So gevent's replacements of `socket` and `ssl` play no part,
and the only wait is that of `Readability`, in which other greenlets run.

The link is for small requests. It has no queue, and closes if the kernel does not take a whole frame.
"""

import asyncio
import socket
import ssl
from contextlib import suppress
from typing import Final

from mosaik._system.sockets import Readability, until_readable
from mosaik.errors import LinkClosed, ProtocolViolation
from mosaik.primitives.ids import PeerId
from mosaik.transport.certificates import read_peer_id
from mosaik.transport.contract import MAX_FRAME, CloseReason
from mosaik.transport.frames import CLOSE, DATA, HEADER, HELLO, Hello, parse_close
from mosaik.transport.link import BaseLink

_HEADER_SIZE: Final = HEADER.size
#: The most bytes that one system call receives.
_READ_SIZE: Final = 64 * 1024


class TlsSocket:
    """Reads and writes frames on an outgoing TLS connection, directly on its non-blocking socket.

    No method blocks. Each may raise `LinkClosed` or `ProtocolViolation`.
    """

    def __init__(self, connected: socket.socket, context: ssl.SSLContext, server_name: str) -> None:
        self.socket: Final = connected
        self._incoming: Final = ssl.MemoryBIO()
        self._outgoing: Final = ssl.MemoryBIO()
        self._tls: Final = context.wrap_bio(
            self._incoming, self._outgoing, server_hostname=server_name or None
        )
        self._plain = bytearray()

    async def shake_hands(self) -> PeerId:
        """Do the TLS handshake, and return the id of the peer. It may also raise `OSError`."""
        while True:
            try:
                self._tls.do_handshake()
            except ssl.SSLWantReadError:
                self.socket.sendall(self._outgoing.read())
                await until_readable(self.socket)
                self._receive()
            else:
                return read_peer_id(self._tls)  # The first frame takes the last record with it.

    async def exchange_hellos(self, ours: Hello) -> Hello:
        self.write(ours.frame())
        theirs = Hello.parse(await self.wait_for_frame(HELLO))
        if theirs.network != ours.network or theirs.protocol != ours.protocol:
            raise ProtocolViolation("the peer's hello has a different network or protocol")
        return theirs

    async def wait_for_frame(self, kind: int) -> bytes:
        while (frame := self.take_frame(kind)) is None:
            await until_readable(self.socket)
            self.read()
        return frame

    def write(self, whole_frame: bytes) -> None:
        try:
            self._tls.write(whole_frame)
            self.socket.sendall(self._outgoing.read())
        except OSError as error:
            raise _lost(error) from error

    def read(self) -> None:
        """Decrypt what has arrived."""
        try:
            self._receive()
            while self._incoming.pending:
                if not (record := self._tls.read(_READ_SIZE)):
                    break  # The peer has ended TLS. The frames before that are still valid.
                self._plain += record
        except ssl.SSLWantReadError:
            pass
        except OSError as error:
            raise _lost(error) from error

    def _receive(self) -> None:
        try:
            received = self.socket.recv(_READ_SIZE)
        except BlockingIOError:
            return
        if not received:
            raise LinkClosed(CloseReason.UNEXPECTED_CLOSE, "the connection was lost")
        self._incoming.write(received)

    def take_frame(self, expected: int) -> bytes | None:
        """Return the body of the next frame, which must be of this kind, or None if it is incomplete."""
        plain = self._plain
        if len(plain) < _HEADER_SIZE:
            return None
        size, kind = HEADER.unpack_from(plain)
        if size > MAX_FRAME or kind not in (expected, CLOSE):
            raise ProtocolViolation(f"an unexpected frame of kind {kind} and {size} bytes")
        end = _HEADER_SIZE + size
        if len(plain) < end:
            return None
        body = bytes(plain[_HEADER_SIZE:end])
        del plain[:end]
        if kind == CLOSE:
            raise LinkClosed(*parse_close(body))
        return body


class DirectLink(BaseLink):
    """A `Link` that needs no event loop: a thread calls `pump` to receive its frames.

    `TlsTransport.dial_direct` creates it. Unlike other links, it reports its end by raising `LinkClosed` or
    `ProtocolViolation`.
    """

    def __init__(self, stream: TlsSocket, remote: PeerId, protocol: str, binding: bytes) -> None:
        super().__init__(remote, protocol, True, binding)
        self._stream = stream
        self._readability = Readability(stream.socket)

    @property
    def backlog(self) -> int:
        return 0

    def send(self, frame: bytes) -> None:
        self._stream.write(HEADER.pack(len(frame), DATA) + frame)

    async def receive(self, timeout: float) -> bytes:
        async with asyncio.timeout(timeout):
            return await self._stream.wait_for_frame(DATA)

    def pump(self, timeout: float) -> bool:
        """Wait for bytes, and pass each complete frame to `on_frame`.

        Return False if nothing arrived within ``timeout`` seconds.
        """
        if not self._readability.wait(timeout):
            return False
        self._stream.read()
        while (frame := self._stream.take_frame(DATA)) is not None:
            self._deliver(frame)
        return True

    def close(self, code: int = CloseReason.SUCCESS, reason: str = "") -> None:
        """End the connection. No close frame is sent, because another thread may be using TLS."""
        self.stop(code, reason)
        with suppress(OSError):  # The peer was first.
            self._stream.socket.shutdown(socket.SHUT_RDWR)

    def release(self) -> None:
        """Close the socket's file descriptor. Call this only when no thread uses the link any more."""
        self._stream.socket.close()


def _lost(error: OSError) -> LinkClosed:
    return LinkClosed(CloseReason.UNEXPECTED_CLOSE, f"the connection was lost: {error}")
