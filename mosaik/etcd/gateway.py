"""etcd's JSON gateway on one HTTP/1.1 connection. The library `h11` parses the requests.

A stream is one request whose body holds JSON objects, and a chunked response with one ``{"result": ...}``
line per chunk. The connection keeps reading while a call runs, so it notices when the client has gone.
"""

import asyncio
import json
from collections.abc import Callable, Iterator
from contextlib import suppress
from http import HTTPStatus
from typing import Any, Final

import h11
from google.protobuf.json_format import ParseDict, ParseError

from mosaik.etcd.call import MAX_REQUEST_BYTES, REQUEST_TIMEOUT, Call, CallBudget, Serve
from mosaik.etcd.encoding import Fields, Output, encode_json, to_dict, to_json
from mosaik.etcd.messages import ETCD_VERSION, HEALTH, METHODS, Message, Method
from mosaik.etcd.status import Code, Status, from_browser, stopped, too_large, unimplemented

#: Seconds after which a connection without a request is closed.
IDLE_TIMEOUT: Final = 300.0
_READ_BYTES: Final = 64 << 10
#: More events in one read come from tiny chunks or pipelined requests, and are paced.
_EVENTS_PER_READ: Final = 8
#: The largest body. Base64 makes a request a third larger.
_MAX_BODY_BYTES: Final = MAX_REQUEST_BYTES * 3 // 2
#: The most bytes of a stream's requests that wait to be handled.
_MAX_STREAM_BYTES: Final = 64 << 10
#: The most JSON values in a request. Each takes several microseconds to convert.
_MAX_VALUES: Final = 8192

_BY_PATH: Final = {
    f"/{prefix}/{route}".encode(): method
    for prefix in ("v3", "v3beta")
    for method in METHODS.values()
    for route in method.routes
}
_VERSIONS: Final = {
    "etcdserver": ETCD_VERSION,
    "etcdcluster": f"{ETCD_VERSION.rpartition('.')[0]}.0",
}
_FOREIGN_HOST: Final = Status(
    Code.PERMISSION_DENIED, "mosaik: use localhost or an IP address as the Host"
)
_JSON: Final = json.JSONDecoder()


class GatewayConnection:
    """The server's end of a connection. ``is_own_host`` judges a Host header; ``client`` is as in `Call`."""

    def __init__(
        self,
        writer: asyncio.StreamWriter,
        budget: CallBudget,
        client: str | None,
        serve: Serve,
        is_own_host: Callable[[str], bool],
    ) -> None:
        self.budget: Final = budget
        self.client: Final = client
        self.writer: Final = writer
        self.h11: Final = h11.Connection(h11.SERVER)
        self._serve = serve
        self._is_own_host = is_own_host
        self._call: _GatewayCall | None = None
        self._timer = asyncio.get_running_loop().call_later(REQUEST_TIMEOUT, writer.transport.abort)

    async def run(self, reader: asyncio.StreamReader, data: bytes) -> None:
        """Serve requests until the connection ends. ``data`` has already been read from it."""
        try:
            while data:
                self.h11.receive_data(data)
                handled = 0
                while await self._handle_event():
                    handled += 1
                    if handled > _EVENTS_PER_READ:
                        await self.budget.pause()
                data = await reader.read(_READ_BYTES)
        except h11.RemoteProtocolError as error:
            if self.h11.our_state is h11.IDLE:
                self.refuse(Status(Code.INVALID_ARGUMENT, f"mosaik: {error}"))
        finally:
            if self._call is not None:
                self._call.abort(stopped())
            self._timer.cancel()

    async def _handle_event(self) -> bool:
        """Handle the next event of the parser. Return False if it needs more data."""
        if self.h11.our_state is self.h11.their_state is h11.DONE:
            await self.writer.drain()
            self.h11.start_next_cycle()
            self._call = None
        event = self.h11.next_event()
        if isinstance(event, h11.Request):
            self._on_request(event)
        elif isinstance(event, h11.Data) and self._call is not None:
            self._call.feed(event.data)
        elif isinstance(event, h11.EndOfMessage) and self._call is not None:
            self._call.feed(b"", is_last=True)
        elif event is h11.PAUSED and self._call is not None and self.h11.trailing_data[0]:
            # The client has sent its next request early. It would wait for ever behind a stream.
            if self._call.method.is_stream or self.writer.is_closing():
                raise ConnectionResetError
            await self._call.ended.wait()
        elif event is h11.NEED_DATA or event is h11.PAUSED:
            return False
        return True

    def _on_request(self, request: h11.Request) -> None:
        headers = dict(request.headers)
        path = request.target.partition(b"?")[0]
        method = HEALTH if path == b"/health" else _BY_PATH.get(path)
        if self.h11.they_are_waiting_for_100_continue:
            self.send(h11.InformationalResponse(status_code=100, headers=[]))
        if b"origin" in headers:
            self.refuse(from_browser())
        elif not self._is_own_host(headers.get(b"host", b"").decode("latin-1")):
            self.refuse(_FOREIGN_HOST)
        elif request.method == b"GET" and path == b"/version":
            self._respond(HTTPStatus.OK, _VERSIONS)
        elif method is None:
            self.refuse(unimplemented(path), HTTPStatus.NOT_FOUND if b"/v3/" not in path else None)
        elif request.method != (b"GET" if method is HEALTH else b"POST"):
            status = Status(Code.UNIMPLEMENTED, "mosaik: use the method POST")
            self.refuse(status, HTTPStatus.METHOD_NOT_ALLOWED)
        else:
            self._timer.cancel()
            requires_leader = headers.get(b"grpc-metadata-hasleader") == b"true"
            self._call = _GatewayCall(self, method, requires_leader)
            self._call.start(self._serve)

    def send(self, event: h11.Event) -> None:
        data = self.h11.send(event)
        if data and not self.writer.is_closing():
            self.writer.write(data)

    def begin(self, http: HTTPStatus, size: int | None) -> None:
        """Send the head of a response. Without a size, the body is chunked."""
        headers = [("Content-Type", "application/json")]
        if size is not None:
            headers.append(("Content-Length", str(size)))
        self.send(h11.Response(status_code=http, reason=http.phrase, headers=headers))

    def refuse(self, status: Status, http: HTTPStatus | None = None) -> None:
        body = {"error": status.text, "message": status.text, "code": status.code}
        self._respond(http or status.code.http, body)

    def _respond(self, http: HTTPStatus, body: object) -> None:
        data = to_json(body)
        self.begin(http, len(data))
        self.end(data)

    def end(self, data: bytes = b"") -> None:
        """Complete the response, or close the connection if a part of it is missing."""
        with suppress(h11.LocalProtocolError):
            self.send(h11.Data(data))
            self.send(h11.EndOfMessage())
        if self.h11.our_state is not h11.DONE:
            self.writer.close()
        self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(
            IDLE_TIMEOUT, self.writer.transport.abort
        )


class _GatewayCall(Call):
    def __init__(
        self, connection: GatewayConnection, method: Method, requires_leader: bool
    ) -> None:
        budget, client = connection.budget, connection.client
        super().__init__(method, budget, client, requires_leader=requires_leader)
        self._connection = connection
        self.ended: Final = asyncio.Event()

    def feed(self, data: bytes, *, is_last: bool = False) -> None:
        super().feed(data, is_last=is_last)
        if len(self._input) > (_MAX_STREAM_BYTES if self.method.is_stream else _MAX_BODY_BYTES):
            self.abort(too_large())

    def take(self) -> Message | None:
        data, is_stream = self._input, self.method.is_stream
        if not (data.strip() if is_stream else self.is_input_complete):
            return None
        if data.count(b",") + data.count(b"{") > _MAX_VALUES:
            raise too_large()
        text = data.decode("latin-1").lstrip() or "{}"  # No field of a request is text.
        try:
            value: Any
            value, end = _JSON.raw_decode(text)
            self._consume(max(len(data) - len(text) + end, 0))
            return ParseDict(value, self.method.request(), ignore_unknown_fields=True)
        except (ValueError, ParseError, TypeError, RecursionError) as error:
            if isinstance(error, json.JSONDecodeError) and not self.is_input_complete:
                return None
            raise Status(Code.INVALID_ARGUMENT, f"mosaik: {str(error)[:200]}") from error

    def _encode(self, fields: Fields, output: Output) -> Iterator[None]:
        output.add(b'{"result":' if self.method.is_stream else b"")
        yield from encode_json(self.method.response, fields, output)
        output.add(b"}\n" if self.method.is_stream else b"")

    async def _write(self, output: Output) -> None:
        connection, is_stream = self._connection, self.method.is_stream
        if connection.h11.our_state is h11.SEND_RESPONSE:
            connection.begin(HTTPStatus.OK, None if is_stream else output.size)
        # Some clients expect exactly one reply in each chunk of a stream.
        is_whole = is_stream or output.size < _READ_BYTES
        for part in [b"".join(output.parts)] if is_whole else output.parts:
            connection.send(h11.Data(part))
            await connection.writer.drain()
            if not is_whole:
                await self.budget.pause()

    def encode_piece(self, fields: Fields) -> bytes:
        return to_json(to_dict(self.method.response(**fields)))[1:-1]

    async def _write_joined(self, replies: list[tuple[bytes, bytes]]) -> None:
        for pieces in replies:
            output = Output()
            output.add(b'{"result":{%b}}\n' % b",".join(filter(None, pieces)))
            await self._write(output)

    def _finish(self, status: Status | None) -> None:
        connection = self._connection
        has_begun = connection.h11.our_state is not h11.SEND_RESPONSE
        if status is None:
            if not has_begun:
                connection.begin(HTTPStatus.OK, 0)
            connection.end()
        elif not has_begun:
            connection.refuse(status)
        elif self.method.is_stream:
            code, http = status.code, status.code.http
            error = {"grpc_code": code, "http_code": http, "message": status.text}
            connection.end(to_json({"error": {**error, "http_status": http.phrase}}) + b"\n")
        else:
            connection.writer.transport.abort()
        self.ended.set()
