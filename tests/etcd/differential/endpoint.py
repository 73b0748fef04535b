"""A blocking client of an etcd endpoint. Requests and replies have the JSON form of their messages."""

import base64
import http.client
import json
from collections import defaultdict
from collections.abc import Iterator
from importlib import import_module
from queue import Empty, SimpleQueue
from threading import Thread
from typing import Any, Final

from google.protobuf.json_format import MessageToDict, ParseDict

from tests.etcd.differential.normal_form import Json, Step, normalize

# Neither package has type annotations.
grpc: Any = import_module("grpc")
messages: Any = import_module("aetcd.rpc")

#: Seconds to wait for any reply.
TIMEOUT: Final = 30.0
#: For each method: its gRPC service, the stem of its messages' names, and its path in the gateway.
METHODS: Final = {
    "Range": ("KV", "Range", "kv/range"),
    "Put": ("KV", "Put", "kv/put"),
    "DeleteRange": ("KV", "DeleteRange", "kv/deleterange"),
    "Txn": ("KV", "Txn", "kv/txn"),
    "Compact": ("KV", "Compaction", "kv/compaction"),
    "LeaseGrant": ("Lease", "LeaseGrant", "lease/grant"),
    "LeaseRevoke": ("Lease", "LeaseRevoke", "lease/revoke"),
    "LeaseKeepAlive": ("Lease", "LeaseKeepAlive", "lease/keepalive"),
    "LeaseTimeToLive": ("Lease", "LeaseTimeToLive", "lease/timetolive"),
    "LeaseLeases": ("Lease", "LeaseLeases", "lease/leases"),
    "Alarm": ("Maintenance", "Alarm", "maintenance/alarm"),
    "Watch": ("Watch", "Watch", "watch"),
    "Lock": ("", "", "lock/lock"),
    "Unlock": ("", "", "lock/unlock"),
}
#: The name that a transcript gives to the latest lease whose id the server chose.
ASSIGNED: Final = "assigned"
#: A reply of several events may exceed this size only if its watch did not ask for fragments.
_FRAGMENT_BYTES: Final = 2 * 2**20


class NoReply(Exception):
    """A stream ended, or stayed silent for `TIMEOUT` seconds."""


def _to_json(message: Any) -> Json:
    return MessageToDict(message, preserving_proto_field_name=True)


def _to_message(method: str, body: Json) -> Any:
    return ParseDict(body, getattr(messages, f"{METHODS[method][1]}Request")())


def _error(error: Any) -> Json:
    return {"code": error.code().value[0], "message": error.details()}


def _http(address: str) -> http.client.HTTPConnection:
    return http.client.HTTPConnection(address, timeout=TIMEOUT)


class _GrpcStream:
    def __init__(self, method: Any) -> None:
        self._requests: SimpleQueue[object] = SimpleQueue()
        self._replies: SimpleQueue[Json] = SimpleQueue()
        self._call = method(iter(self._requests.get, None))
        Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        try:
            for reply in self._call:
                self._replies.put(_to_json(reply))
        except grpc.RpcError as error:
            self._replies.put({"error": _error(error)})

    def send(self, body: Json) -> None:
        self._requests.put(_to_message("Watch", body))

    def receive(self) -> Json:
        try:
            return self._replies.get(timeout=TIMEOUT)
        except Empty:
            raise NoReply("the stream is silent") from None

    def close(self) -> None:
        self._requests.put(None)
        self._call.cancel()


class _JsonStream:
    """A watch through the gateway. It takes one request."""

    def __init__(self, address: str) -> None:
        self._connection = _http(address)
        self._lines: Iterator[bytes] = iter(())

    def send(self, body: Json) -> None:
        self._connection.request("POST", "/v3/watch", json.dumps(body))
        self._lines = iter(self._connection.getresponse())

    def receive(self) -> Json:
        try:
            line: Json = json.loads(next(self._lines))
        except (StopIteration, OSError, http.client.HTTPException) as error:
            raise NoReply(repr(error)) from None
        result: Json = line.get("result", line)
        return result

    def close(self) -> None:
        self._connection.close()


class _Watches:
    """The watches of one stream.

    A server may batch events and interleave watches as it likes, so the events are sorted by watch. The
    promises that it must keep while it does so are checked here, and reported as ``violations``.
    """

    def __init__(self, stream: _GrpcStream | _JsonStream) -> None:
        self.stream = stream
        self._events: defaultdict[str, list[Json]] = defaultdict(list)
        self._control: list[Json] = []
        self._violations: set[str] = set()
        self._wants_fragments: dict[str, bool] = {}
        self._asked_for_fragments = False
        #: By watch, the revision up to which the server has claimed to have sent everything.
        self._complete: defaultdict[str, int] = defaultdict(int)

    def ask(self, body: Json, count: int) -> Json:
        """Send a request unless it is empty, and return the next ``count`` replies that carry no events."""
        self._asked_for_fragments = body.get("create_request", {}).get("fragment", False)
        if body:
            self.stream.send(body)
        while len(self._control) < count:
            self._receive()
        replies, self._control = self._control[:count], self._control[count:]
        return {"replies": replies}

    def read(self, watch: str, revision: int) -> Json:
        """Wait for a watch to reach a revision, and return its events since the last call."""
        while self._complete[watch] < revision and not self._control:
            self._receive()
        result = {
            "events": self._events.pop(watch, []),
            "unexpected": self._control,
            "violations": sorted(self._violations),
        }
        self._control, self._violations = [], set()
        return {name: value for name, value in result.items() if value}

    def _receive(self) -> None:
        reply = self.stream.receive()
        watch = reply.get("watch_id", "0")
        if reply.get("created") and not reply.get("canceled"):
            self._wants_fragments[watch] = self._asked_for_fragments
            self._complete[watch] = 0
            self._events.pop(watch, None)
        if "events" in reply:
            self._add_events(watch, reply)
        elif watch == "-1" or reply.keys() & {"created", "canceled", "error"}:
            self._control.append(reply)
        else:  # a periodic notification, whose interval is the server's choice
            self._complete[watch] = max(self._complete[watch], int(reply["header"]["revision"]))

    def _add_events(self, watch: str, reply: Json) -> None:
        events: list[Json] = reply["events"]
        first, last = (int(events[each]["kv"]["mod_revision"]) for each in (0, -1))
        if first <= self._complete[watch]:
            self._violations.add("an event of a revision that was complete")
        if int(reply["header"]["revision"]) < last:
            self._violations.add("an event that is newer than its header")
        if not self._wants_fragments.get(watch):
            if reply.get("fragment"):
                self._violations.add("a fragment that was not asked for")
        elif len(events) > 1 and len(json.dumps(events)) * 3 // 4 > 1.1 * _FRAGMENT_BYTES:
            self._violations.add("a large reply that was not split")
        if not reply.get("fragment"):
            self._complete[watch] = last
        self._events[watch] += events


class Endpoint:
    """Performs the steps of a transcript on one server."""

    def __init__(self, address: str) -> None:
        self._address = address
        options = [("grpc.max_receive_message_length", -1), ("grpc.enable_http_proxy", 0)]
        self._channel = grpc.insecure_channel(address, options)
        self._stubs = {
            service: getattr(messages, f"{service}Stub")(self._channel)
            for service, _, _ in METHODS.values()
            if service
        }
        self._gateway = _http(address)
        self._streams: dict[int, _Watches] = {}
        self._assigned = ""

    def perform(self, step: Step) -> Json:
        """Return the normal form of the reply to a step."""
        try:
            reply = self._perform(step, self._expand(step.body))
        except (NoReply, OSError, http.client.HTTPException) as error:
            return {"no reply": str(error)}
        if step.method == "LeaseGrant" and not step.body.get("ID"):
            self._assigned = reply.get("ID", "")
        if self._assigned:
            reply = json.loads(json.dumps(reply).replace(f'"{self._assigned}"', f'"{ASSIGNED}"'))
        return normalize(step, reply)

    def close(self) -> None:
        for watches in self._streams.values():
            watches.stream.close()
        self._gateway.close()
        self._channel.close()

    def _expand(self, body: Json) -> Json:
        """Replace the placeholders: `ASSIGNED`, and a value that is given as a number of bytes."""
        expanded = {
            name: self._assigned if value == ASSIGNED else value for name, value in body.items()
        }
        if isinstance(size := body.get("value"), int):
            expanded["value"] = base64.b64encode(b"v" * size).decode()
        return expanded

    def _perform(self, step: Step, body: Json) -> Json:
        match step.method:
            case "Watch":
                return self._watches(step).ask(body, step.replies)
            case "read events":
                return self._watches(step).read(body["watch_id"], body["until"])
            case "close stream":
                self._streams.pop(step.stream).stream.close()
                return {}
            case "post":
                return self._post(body["path"], body["text"])
            case _ if step.gateway:
                return self._post(f"/v3/{METHODS[step.method][2]}", json.dumps(body))
            case _:
                return self._call(step.method, body)

    def _watches(self, step: Step) -> _Watches:
        if step.stream not in self._streams:
            method = self._stubs["Watch"].Watch
            stream = _JsonStream(self._address) if step.gateway else _GrpcStream(method)
            self._streams[step.stream] = _Watches(stream)
        return self._streams[step.stream]

    def _call(self, method: str, body: Json) -> Json:
        call = getattr(self._stubs[METHODS[method][0]], method)
        request = _to_message(method, body)
        try:
            if method == "LeaseKeepAlive":
                (reply,) = call(iter([request]), timeout=TIMEOUT)
                return _to_json(reply)
            return _to_json(call(request, timeout=TIMEOUT))
        except grpc.RpcError as error:
            return _error(error)

    def _post(self, path: str, text: str) -> Json:
        self._gateway.request("POST", path, text)
        response = self._gateway.getresponse()
        data = response.read()
        try:
            reply: Json = json.loads(data)
        except ValueError:
            reply = {"text": data.decode(errors="replace")}
        if response.status != 200:
            self._gateway.close()  # The server may not have read the whole request.
            return {"status": response.status, **reply}
        result: Json = reply["result"] if path.endswith("/keepalive") else reply
        return result
