"""Two priorities on a client's connection, so that pings and lease renewals overtake bulk data.

Theory of operation
-------------------
Nothing can overtake bytes that are in the buffer of a kernel, a router or a proxy. So ordinary frames
wait here, and leave in pieces, within a `Window` of what the peer confirms in about a second. An urgent
frame leaves at once, also between two pieces of another frame.

Each piece starts with flags, and the number of ordinary bytes that its sender has received. Calls and
their replies therefore confirm each other at no cost. Only when a quarter of the window is unconfirmed
does a piece ask for a confirmation, which also measures the link and shows that the peer is alive.
"""

import asyncio
import struct
from collections import deque
from collections.abc import Callable
from typing import Final

from mosaik._util.pacing import Window
from mosaik.errors import ProtocolViolation
from mosaik.transport.contract import MAX_FRAME, Link
from mosaik.transport.link import BaseLink

_HEADER: Final = struct.Struct(">BQ")
#: The flags: the piece is a whole urgent frame, or none; its frame continues; confirm it at once.
_URGENT: Final = 1
_MORE: Final = 2
_CONFIRM: Final = 4
#: The bounds of the window, in bytes. The lower one is about what TCP sends before its first ack.
_MIN_WINDOW: Final = 16 * 1024
_MAX_WINDOW: Final = 4 * 1024 * 1024


class Lanes:
    """One end of a connection on which small urgent frames overtake the ordinary ones, such as bulk data.

    This object replaces the link's ``on_frame``.

    ``clock`` replaces the time of the running event loop.

    Attributes:
        heard_at, confirmed_at: The loop time at which a piece last arrived, and last confirmed bytes.
        bulk_at: The loop time at which bulk data last advanced, in either direction.
    """

    def __init__(
        self,
        link: Link,
        on_frame: Callable[[bytes | memoryview], None],
        clock: Callable[[], float] | None = None,
    ) -> None:
        self._link = link
        #: An ordinary frame holds all the calls or replies of a turn, so the link need not wait for more.
        self._send_now = link.send_now if isinstance(link, BaseLink) else link.send
        self._on_frame = on_frame
        self._clock = clock or asyncio.get_running_loop().time
        self._window = Window(_MIN_WINDOW, _MAX_WINDOW)
        self._queue: deque[memoryview] = deque()
        self._queued = self._sent = self._confirmed = self._received = 0
        #: For each piece that asked for a confirmation: `_sent`, the unconfirmed bytes and the time.
        self._probes: deque[tuple[int, int, float]] = deque()
        self._partial = bytearray()
        self.heard_at = self.confirmed_at = self._clock()
        self.bulk_at = 0.0
        link.on_frame = self._on_piece

    @property
    def backlog(self) -> int:
        """The bytes that the kernel has not yet accepted."""
        return self._queued + self._link.backlog

    def send_urgent(self, frame: bytes) -> None:
        """Send a small frame ahead of the ordinary ones that wait."""
        self._link.send(_HEADER.pack(_URGENT, self._received) + frame)

    def send(self, frame: bytes) -> None:
        """Send an ordinary frame. These arrive in order."""
        if not self._queue and self._sent - self._confirmed + len(frame) < _MIN_WINDOW // 4:
            self._sent += len(frame)  # It fits any window, and needs no confirmation.
            self._send_now(_HEADER.pack(0, self._received) + frame)
            return
        self._queue.append(memoryview(frame))
        self._queued += len(frame)
        self.flush()

    def flush(self, *, is_closing: bool = False) -> None:
        """Send as much queued data as may be unconfirmed at once, or all of it if the link is closing."""
        queue, probes, now = self._queue, self._probes, self._clock()
        limit = self._window.limit(now)
        step = limit // 4
        # Without a probe, nothing would reopen a window that has shrunk below the unconfirmed bytes.
        while queue and (not probes or self._sent - self._confirmed < limit or is_closing):
            piece, flags = queue.popleft(), 0
            if len(piece) > step:
                queue.appendleft(piece[step:])
                piece, flags = piece[:step], _MORE
            self._queued -= len(piece)
            self._sent += len(piece)
            if self._sent - (probes[-1][0] if probes else self._confirmed) >= step:
                probes.append((self._sent, self._sent - self._confirmed, now))
                flags |= _CONFIRM
            self._link.send(_HEADER.pack(flags, self._received) + piece)

    def _on_piece(self, piece: bytes) -> None:
        if len(piece) < _HEADER.size:
            raise ProtocolViolation("a frame without a header")
        flags, confirmed = _HEADER.unpack_from(piece)
        # Copying a large piece would mostly fault in new pages.
        body = (piece if len(piece) < _MIN_WINDOW else memoryview(piece))[_HEADER.size :]
        self.heard_at = self._clock()
        least = _MIN_WINDOW // 4 if flags & _MORE else int(confirmed <= self._confirmed)
        if len(body) < least:
            raise ProtocolViolation("a piece that is needlessly small")
        if not flags & _URGENT:
            self._received += len(body)
            if flags & _CONFIRM:
                self.bulk_at = self.heard_at
                self.send_urgent(b"")
            if flags & _MORE or self._partial:
                body = self._assemble(body, is_last=not flags & _MORE)
        if confirmed > self._confirmed:
            self._on_confirmed(confirmed, self.heard_at)
        if body:
            self._on_frame(body)

    def _assemble(self, body: bytes | memoryview, *, is_last: bool) -> bytes | memoryview:
        """Add a piece to its frame. Return the frame once it is complete, and until then nothing."""
        self._partial += body
        if len(self._partial) > MAX_FRAME:
            raise ProtocolViolation(f"a frame above {MAX_FRAME} bytes")
        if not is_last:
            return b""
        frame, self._partial = memoryview(self._partial), bytearray()
        return frame

    def _on_confirmed(self, confirmed: int, now: float) -> None:
        if confirmed > self._sent:
            raise ProtocolViolation("the peer confirmed bytes that were not sent")
        self._confirmed, self.confirmed_at = confirmed, now
        while self._probes and self._probes[0][0] <= confirmed:
            _, size, sent_at = self._probes.popleft()
            self._window.measure(size, sent_at, now)
            self.bulk_at = now
        if self._queue:
            self.flush()
