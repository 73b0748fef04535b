"""A minimal gRPC client, which sends prepared requests on one HTTP/2 connection (RFC 9113).

The client shares its cores with the servers that it measures, so it must be cheap. grpcio needs more
CPU time per call than etcd does, and h2load can only send one request body. This client decodes no
headers: a call has succeeded if the server sent a message before it ended the stream.
"""

from __future__ import annotations

import asyncio
import struct
from collections import deque
from time import perf_counter
from typing import Final, cast

from bench.groups.system import Done

__all__ = ["GrpcConnection"]

_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
#: A frame header: the length shifted left by 8 bits plus the type, the flags, and the stream.
_FRAME: Final = struct.Struct(">IBI")
_DATA, _HEADERS, _RESET, _SETTINGS, _PING, _WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
_END_STREAM, _ACK, _END_HEADERS = 1, 1, 4
_INITIAL_WINDOW: Final = 65_535
_MAX_WINDOW: Final = 2**31 - 1
#: HPACK's static indices of ``:method: POST`` and ``:scheme: http``, and its first dynamic index.
_POST, _HTTP, _DYNAMIC = 3, 6, 62


def _frame(kind: int, flags: int, stream: int, body: bytes) -> bytes:
    return _FRAME.pack(len(body) << 8 | kind, flags, stream) + body


class GrpcConnection(asyncio.Protocol):
    """Calls of one method. The calls of one turn of the event loop share one write.

    Args:
        method: The method's path, such as ``/etcdserverpb.KV/Put``.
        done: Receives the outcome of each call.
    """

    _transport: asyncio.Transport

    def __init__(self, method: str, done: Done) -> None:
        fields = {
            ":path": method,
            ":authority": "localhost",
            "content-type": "application/grpc",
            "te": "trailers",
        }
        static = bytes([0x80 | _POST, 0x80 | _HTTP])
        # The first call adds the fields to the server's table, and later calls refer to them.
        self._headers = static + b"".join(
            b"\x40%c%b%c%b" % (len(name), name.encode(), len(value), value.encode())
            for name, value in fields.items()
        )
        self._indexed = static + bytes(0x80 | _DYNAMIC + n for n in reversed(range(len(fields))))
        self._done = done
        self._queue: deque[tuple[float, bytes]] = deque()
        self._started: dict[int, float] = {}
        self._answered: set[int] = set()
        self._stream = -1
        self._window = _INITIAL_WINDOW
        self._buffer = b""

    @staticmethod
    def request(*fields: bytes) -> bytes:
        """Encode a message whose fields 1, 2, ... are byte strings of less than 16,000 bytes."""
        message = b""
        for number, field in enumerate(fields, 1):
            high, low = divmod(len(field), 128)
            message += bytes([number << 3 | 2, *([low | 128, high] if high else [low])]) + field
        return b"\0" + len(message).to_bytes(4) + message

    def call(self, request: bytes) -> None:
        """Start a call with an encoded `request`."""
        if not self._queue:
            asyncio.get_running_loop().call_soon(self._flush)
        self._queue.append((perf_counter(), request))

    def _flush(self) -> None:
        frames: list[bytes] = []
        while self._queue and len(self._queue[0][1]) <= self._window:
            self._stream += 2
            self._started[self._stream], request = self._queue.popleft()
            self._window -= len(request)
            frames.append(_frame(_HEADERS, _END_HEADERS, self._stream, self._headers))
            frames.append(_frame(_DATA, _END_STREAM, self._stream, request))
            self._headers = self._indexed
        if frames and not self._transport.is_closing():
            self._transport.write(b"".join(frames))

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the preface, and allow more reply bytes than a run can use."""
        self._transport = cast("asyncio.Transport", transport)
        credit = _frame(_WINDOW_UPDATE, 0, 0, (_MAX_WINDOW - _INITIAL_WINDOW).to_bytes(4))
        self._transport.write(_PREFACE + _frame(_SETTINGS, 0, 0, b"") + credit)

    def data_received(self, data: bytes) -> None:
        """Handle the complete frames, and send the calls that their callbacks started."""
        buffer, offset = self._buffer + data, 0
        while len(buffer) - offset >= _FRAME.size:
            head, flags, stream = _FRAME.unpack_from(buffer, offset)
            kind, end = head & 0xFF, offset + _FRAME.size + (head >> 8)
            if end > len(buffer):
                break
            if kind == _DATA:
                self._answered.add(stream)
            elif not stream:
                self._on_control(kind, flags, buffer[offset + _FRAME.size : end])
            elif stream in self._started and (kind == _RESET or flags & _END_STREAM):
                self._done(self._started.pop(stream), stream in self._answered)
                self._answered.discard(stream)
            offset = end
        self._buffer = buffer[offset:]
        self._flush()

    def _on_control(self, kind: int, flags: int, body: bytes) -> None:
        if kind == _WINDOW_UPDATE:
            self._window += int.from_bytes(body)
        elif kind in (_SETTINGS, _PING) and not flags & _ACK:
            self._transport.write(_frame(kind, _ACK, 0, body if kind == _PING else b""))
