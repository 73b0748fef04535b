"""etcd's JSON gateway on one HTTP/1.1 connection. The library `h11` parses the requests.

A stream is one request whose body holds JSON objects, and a chunked response with one ``{"result": ...}``
line per chunk. The connection keeps reading while a call runs, so it notices when the client has gone.
"""

import asyncio
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from http import HTTPStatus
from typing import Final
from urllib.parse import unquote_to_bytes

import h11

from mosaik.etcd.call import MAX_REQUEST_BYTES, REQUEST_TIMEOUT, CallBudget, Rpc, Serve
from mosaik.etcd.client import Client
from mosaik.etcd.decoding import MAX_VALUES, Malformed, decode_json
from mosaik.etcd.encoding import Fields, Output, encode_json, to_dict, to_json
from mosaik.etcd.messages import ETCD_VERSION, HEALTH, METHODS, Message, Method
from mosaik.etcd.status import Code, StatusError, from_browser, stopped, too_large, unimplemented

#: Seconds after which a connection without a request is closed.
IDLE_TIMEOUT: Final = 300.0
_READ_BYTES: Final = 64 << 10
#: More events in one read come from tiny chunks or pipelined requests, and are paced.
_EVENTS_PER_READ: Final = 8
#: The largest body. Base64 makes a request a third larger.
_MAX_BODY_BYTES: Final = MAX_REQUEST_BYTES * 3 // 2
#: The most bytes of a stream's requests that wait to be handled.
_MAX_STREAM_BYTES: Final = 64 << 10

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
_FOREIGN_HOST: Final = StatusError(
    Code.PERMISSION_DENIED, "mosaik: use localhost or an IP address as the Host"
)
#: This body must not be JSON: a client of the v2 API would take JSON for a key that does not exist.
_NOT_FOUND: Final = b"404 page not found: mosaik serves only etcd's v3 API, under /v3/\n"
#: A target in absolute form has a host, which replaces the Host header (RFC 9112 §3.2.2).
_ABSOLUTE: Final = re.compile(rb"https?://([^/]*)(.*)", re.IGNORECASE)
_JSON: Final = ("Content-Type", "application/json")
_TEXT: Final = ("Content-Type", "text/plain; charset=utf-8")


class GatewayConnection:
    """The server's end of one HTTP/1.1 connection from an etcd client.

    ``is_own_host`` returns True if a request's Host header is acceptable. Other requests are refused.
    """

    def __init__(
        self,
        writer: asyncio.StreamWriter,
        budget: CallBudget,
        client: Client,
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
        self._is_head = False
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
            await self._finish_response()
        except h11.RemoteProtocolError as error:
            if self.h11.our_state is h11.IDLE:
                self.refuse(StatusError(Code.INVALID_ARGUMENT, f"mosaik: {error}"))
        finally:
            if self._call is not None:
                self._call.abort(stopped())
            self._timer.cancel()

    async def _finish_response(self) -> None:
        """Finish the current response after the client has closed its sending side of the connection.

        The client may still be reading, but it may also have gone. So a call that can last indefinitely, such
        as a watch or a wait for a lock, is not waited for.
        """
        call = self._call
        if call is None or call.method.is_open_ended or not call.is_input_complete:
            return
        async with asyncio.timeout(REQUEST_TIMEOUT):
            await call.ended.wait()
            if not self.writer.is_closing():
                self.writer.close()
            await self.writer.wait_closed()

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
        host = headers.get(b"host", b"")
        if absolute := _ABSOLUTE.fullmatch(path):
            host, path = absolute.groups()
        path = unquote_to_bytes(path)
        verb = "GET" if path in (b"/health", b"/version") else "POST"
        self._is_head = request.method == b"HEAD"
        method = HEALTH if path == b"/health" else _BY_PATH.get(path)
        if self.h11.they_are_waiting_for_100_continue:
            self.send(h11.InformationalResponse(status_code=100, headers=[]))
        if b"origin" in headers:
            self.refuse(from_browser())
        elif not self._is_own_host(host.decode("latin-1")):
            self.refuse(_FOREIGN_HOST)
        elif request.method == b"OPTIONS":
            self._respond(HTTPStatus.OK, b"", ("Allow", verb))
        elif verb == "POST" and not path.startswith((b"/v3/", b"/v3beta/")):
            self._respond(HTTPStatus.NOT_FOUND, _NOT_FOUND, _TEXT)
        elif request.method != verb.encode():
            text = f"mosaik: use the method {verb}\n".encode()
            self._respond(HTTPStatus.METHOD_NOT_ALLOWED, text, _TEXT, ("Allow", verb))
        elif path == b"/version":
            self._respond(HTTPStatus.OK, to_json(_VERSIONS), _JSON)
        elif method is None:
            self.refuse(unimplemented(path))
        else:
            self._timer.cancel()
            requires_leader = headers.get(b"grpc-metadata-hasleader") == b"true"
            self._call = _GatewayCall(self, method, requires_leader)
            self._call.token = headers.get(
                b"authorization", headers.get(b"grpc-metadata-token", b"")
            )
            self._call.start(self._serve)

    def send(self, event: h11.Event) -> None:
        data = self.h11.send(event)
        if data and not self.writer.is_closing():
            self.writer.write(data)

    def begin(self, http: HTTPStatus, size: int | None, *headers: tuple[str, str]) -> None:
        """Send the head of a response. Without a size, the body is chunked."""
        if size is not None:
            headers += (("Content-Length", str(size)),)
        self.send(h11.Response(status_code=http, reason=http.phrase, headers=list(headers)))

    def refuse(self, status: StatusError) -> None:
        body = {"error": status.text, "message": status.text, "code": status.code}
        self._respond(status.code.http, to_json(body), _JSON)

    def _respond(self, http: HTTPStatus, body: bytes, *headers: tuple[str, str]) -> None:
        self.begin(http, len(body), *headers)
        self.end(b"" if self._is_head else body)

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


class _GatewayCall(Rpc):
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
        if data.count(b",") + data.count(b"{") > MAX_VALUES:
            raise too_large()
        if not data or data.isspace():
            return self.method.request()
        try:
            request, end = decode_json(
                self.method.request, data, is_complete=self.is_input_complete
            )
        except Malformed as error:
            code = Code.UNKNOWN if is_stream else Code.INVALID_ARGUMENT  # as in etcd
            raise StatusError(code, f"mosaik: {error}") from error
        if not is_stream and data[end:].strip():
            text = f"mosaik: the request ends after {end} bytes, but more follows; check its braces"
            raise StatusError(Code.INVALID_ARGUMENT, text)
        self._consume(end)
        return request

    def _encode(self, fields: Fields, output: Output) -> Iterator[None]:
        output.add(b'{"result":' if self.method.is_stream else b"")
        yield from encode_json(self.method.response, fields, output)
        output.add(b"}\n" if self.method.is_stream else b"")

    async def _write(self, output: Output) -> None:
        connection, is_stream = self._connection, self.method.is_stream
        if connection.h11.our_state is h11.SEND_RESPONSE:
            connection.begin(HTTPStatus.OK, None if is_stream else output.size, _JSON)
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

    def _finish(self, status: StatusError | None) -> None:
        connection = self._connection
        has_begun = connection.h11.our_state is not h11.SEND_RESPONSE
        if status is None:
            if not has_begun:
                connection.begin(HTTPStatus.OK, 0, _JSON)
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
