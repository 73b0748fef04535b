"""A minimal gRPC client on one HTTP/2 connection (RFC 9113).

The client shares its cores with the servers that it measures, so it must be cheap. grpcio needs more
CPU time per call than etcd does, and h2load can only send one request body. This client decodes no
headers: a call has succeeded if the server sent a message before it ended the stream.
"""

import asyncio
import struct
from collections.abc import Callable, Sequence
from typing import Final, cast

import msgspec

__all__ = ["GrpcConnection", "encode_field"]

_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
#: A frame header: the length shifted left by 8 bits plus the type, the flags, and the stream.
_FRAME: Final = struct.Struct(">IBI")
_SETTING: Final = struct.Struct(">HI")
_DATA, _HEADERS, _RESET, _SETTINGS, _PING, _WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
_END_STREAM, _ACK, _END_HEADERS = 1, 1, 4
_STREAM_WINDOW_SETTING: Final = 4
_INITIAL_WINDOW: Final = 65_535
_MAX_WINDOW: Final = 2**31 - 1
_MAX_FRAME: Final = 16_384
#: The bytes before each gRPC message: a zero, for no compression, and the length.
_PREFIX: Final = 5
#: HPACK's static indices of ``:method: POST`` and ``:scheme: http``, and its first dynamic index.
_POST, _HTTP, _DYNAMIC = 3, 6, 62
_COMMON_FIELDS: Final = (
    (":authority", "localhost"),
    ("content-type", "application/grpc"),
    ("te", "trailers"),
)


def encode_field(number: int, content: bytes) -> bytes:
    """Encode a protobuf field that holds a byte string or a message."""
    encoded, length = b"%c" % (number << 3 | 2), len(content)
    while length >= 0x80:
        length, low = divmod(length, 0x80)
        encoded += b"%c" % (0x80 | low)
    return b"%b%c%b" % (encoded, length, content)


def _frame(kind: int, flags: int, stream: int, body: bytes) -> bytes:
    return _FRAME.pack(len(body) << 8 | kind, flags, stream) + body


class _Call(msgspec.Struct):
    request: bytes
    result: asyncio.Future[bytes]
    on_reply: Callable[[bytes], None] | None
    received: bytearray = msgspec.field(default_factory=bytearray)
    sent: int = 0
    #: The bytes that the server has allowed beyond the initial window of a stream.
    credit: int = 0


class GrpcConnection(asyncio.Protocol):
    """Calls of any method. The calls of one turn of the event loop share one write."""

    _transport: asyncio.Transport

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._fields: list[tuple[str, str]] = []
        self._indexed: dict[str, bytes] = {}
        self._calls: dict[int, _Call] = {}
        self._sending: dict[int, _Call] = {}
        self._frames: list[bytes] = []
        self._stream = -1
        self._window = self._stream_window = _INITIAL_WINDOW
        self._consumed = 0
        self._buffer = b""

    def call(
        self,
        method: str,
        requests: Sequence[bytes],
        on_reply: Callable[[bytes], None] | None = None,
    ) -> asyncio.Future[bytes]:
        """Start a call, and return the future of its reply, which is empty if the call failed.

        Args:
            method: The method's path, such as ``/etcdserverpb.KV/Put``.
            requests: The encoded messages.
            on_reply: Keeps the stream open, and receives each of its replies.
        """
        if not self._frames:
            self._loop.call_soon(self._flush)
        self._stream += 2
        headers = self._indexed.get(method) or self._encode_headers(method)
        self._frames.append(_frame(_HEADERS, _END_HEADERS, self._stream, headers))
        body = b""
        for request in requests:
            body += len(request).to_bytes(_PREFIX) + request
        call = _Call(body, self._loop.create_future(), on_reply)
        self._calls[self._stream] = self._sending[self._stream] = call
        return call.result

    def _encode_headers(self, method: str) -> bytes:
        """The first call of a method adds its fields to the server's table. Later ones refer to them."""
        static = bytes([0x80 | _POST, 0x80 | _HTTP])
        fields = [(":path", method), *_COMMON_FIELDS]
        self._fields[:0] = reversed(fields)
        for path in [*self._indexed, method]:  # New entries shift the indices of the others.
            indices = map(self._fields.index, [(":path", path), *_COMMON_FIELDS])
            self._indexed[path] = static + bytes(0x80 | _DYNAMIC + each for each in indices)
        return static + b"".join(
            b"\x40%c%b%c%b" % (len(name), name.encode(), len(value), value.encode())
            for name, value in fields
        )

    def _flush(self) -> None:
        for stream, call in list(self._sending.items()):
            if not self._window:
                break
            length = len(call.request)
            allowed = min(length, self._stream_window + call.credit, call.sent + self._window)
            while call.sent < allowed:
                body = call.request[call.sent : min(allowed, call.sent + _MAX_FRAME)]
                call.sent += len(body)
                self._window -= len(body)
                flags = _END_STREAM if call.sent == length and not call.on_reply else 0
                self._frames.append(_frame(_DATA, flags, stream, body))
            if call.sent == length:
                del self._sending[stream]
        if self._frames and not self._transport.is_closing():
            self._transport.write(b"".join(self._frames))
        self._frames.clear()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the preface, and open the windows for replies as far as possible."""
        self._transport = cast("asyncio.Transport", transport)
        settings = _frame(_SETTINGS, 0, 0, _SETTING.pack(_STREAM_WINDOW_SETTING, _MAX_WINDOW))
        credit = _frame(_WINDOW_UPDATE, 0, 0, (_MAX_WINDOW - _INITIAL_WINDOW).to_bytes(4))
        self._transport.write(_PREFACE + settings + credit)

    def data_received(self, data: bytes) -> None:
        """Handle the complete frames, and send what they have made room for."""
        buffer, offset = self._buffer + data, 0
        while len(buffer) - offset >= _FRAME.size:
            head, flags, stream = _FRAME.unpack_from(buffer, offset)
            kind, end = head & 0xFF, offset + _FRAME.size + (head >> 8)
            if end > len(buffer):
                break
            body, offset = buffer[offset + _FRAME.size : end], end
            if not stream:
                self._on_control(kind, flags, body)
            elif stream in self._calls:
                self._on_stream(stream, kind, flags, body)
        self._buffer = buffer[offset:]
        if self._consumed > _MAX_WINDOW // 2:
            self._frames.append(_frame(_WINDOW_UPDATE, 0, 0, self._consumed.to_bytes(4)))
            self._consumed = 0
        if self._frames or self._sending:
            self._loop.call_soon(self._flush)

    def _on_stream(self, stream: int, kind: int, flags: int, body: bytes) -> None:
        call = self._calls[stream]
        received = call.received
        if kind == _DATA:
            self._consumed += len(body)
            received += body
            while call.on_reply:
                end = _PREFIX + int.from_bytes(received[:_PREFIX])
                if end > len(received):
                    break
                call.on_reply(bytes(received[_PREFIX:end]))
                del received[:end]
        elif kind == _WINDOW_UPDATE:
            call.credit += int.from_bytes(body)
        elif kind == _RESET or flags & _END_STREAM:
            del self._calls[stream], received[:_PREFIX]
            self._sending.pop(stream, None)
            if not call.result.cancelled():
                call.result.set_result(b"" if kind == _RESET else bytes(received))

    def _on_control(self, kind: int, flags: int, body: bytes) -> None:
        if kind == _WINDOW_UPDATE:
            self._window += int.from_bytes(body)
        elif kind == _PING and not flags & _ACK:
            self._frames.append(_frame(_PING, _ACK, 0, body))
        elif kind == _SETTINGS and not flags & _ACK:
            for setting, value in _SETTING.iter_unpack(body):
                if setting == _STREAM_WINDOW_SETTING:
                    self._stream_window = value
            self._frames.append(_frame(_SETTINGS, _ACK, 0, b""))
