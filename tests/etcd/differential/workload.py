"""Generates requests. They use few keys, values and leases, so that they collide often.

Every reply must be independent of timing. A watch is therefore read only up to a write that it is known to
report, and all watches are read before a compaction, which would cancel those that lag.
"""

import base64
import random
from collections.abc import Callable
from dataclasses import dataclass
from itertools import count
from typing import Final

from tests.etcd.differential.endpoint import ASSIGNED
from tests.etcd.differential.mistakes import mistakes
from tests.etcd.differential.normal_form import SHORT_LEASES, Json, Step

#: etcd's sort is stable for at most twelve items, so more keys would make the order of ties arbitrary.
KEYS: Final = (
    *(b"\0", b"/a", b"/a/", b"/a/1", b"/a/2", b"/a0", b"/b", b"/b\0", b"/b\0x"),
    *("/é".encode(), b"/\xff", b"\xff"),
)
#: Episodes that need more keys keep them under this prefix, and delete them.
EXTRA: Final = b"\xff\xff"
VALUES: Final = (b"", b"0", b"1", b"10", b"2", b"\0", b"\xff\xfe")
LEASES: Final = (1, 2, 3, -5, 2**63 - 1, -(2**63))
_TO_THE_END: Final = "AA=="
_MAX_WATCHES: Final = 6
_POSTS: Final = (
    ("/v3/kv/range", ""),
    ("/v3/kv/range", '{"key": "L2E=", "unknown_field": 1}'),
    ("/v3/kv/range", '{"key": "L2E=", "rangeEnd": "L2I=", "keysOnly": true, "limit": "2"}'),
    ("/v3/kv/range", '{"key": "L2E=", "range_end": "L2I=", "sort_order": 2, "limit": null}'),
    ("/v3beta/kv/range", '{"key": "L2E="}'),
    ("/v3/kv/txn", "{}"),
    ("/v3/kv/lease/timetolive", '{"ID": 1, "keys": true}'),
    ("/v3/kv/lease/revoke", '{"ID": "2"}'),
)
_MALFORMED: Final = (
    ("/v3/kv/range", "{"),
    ("/v3/kv/range", "[]"),
    ("/v3/kv/range", '{"key": "not base64!"}'),
    ("/v3/kv/range", '{"key": "L2E=", "limit": "many"}'),
    ("/v3/kv/put", '{"key": 5}'),
)


def b64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _prefix(key: bytes) -> Json:
    return {"key": b64(key), "range_end": b64(key[:-1] + bytes([key[-1] + 1]))}


@dataclass
class _Watch:
    stream: int
    id: str
    request: Json
    #: The revision of the compaction, if the watch starts exactly there.
    compacted: int | None


class Workload:
    """Sends requests through ``ask``, which returns the reply."""

    def __init__(self, seed: int, ask: Callable[[Step], Json]) -> None:
        self._random = random.Random(seed)
        self._ask = ask
        self._revision = 1
        self._compacted = 0
        self._watches: list[_Watch] = []
        # Streams 1 and 2 use gRPC. Each watch through the gateway has a stream of its own.
        self._gateway_streams = count(3)
        self._short_leases = iter(SHORT_LEASES)

    def step(self) -> None:
        """Send one request, or a few that belong together."""
        weights: dict[Callable[[], object], float] = {
            lambda: self._call("Put", self._put()): 22,
            lambda: self._call("Range", self._range()): 24,
            lambda: self._call("DeleteRange", self._delete()): 4,
            lambda: self._call("Txn", self._txn(0, keeps=self._chance(0.3))): 28,
            self._lease: 11,
            self._create_watch: 2.5,
            self._read_watch: 2,
            self._cancel_watch: 1,
            self._progress: 0.3,
            self._compact: 1,
            self._assigned_lease: 0.3,
            self._lock: 0.3,
            self._unusual: 1.5,
        }
        self._random.choices(list(weights), list(weights.values()))[0]()

    def finish(self) -> None:
        """Read all watches, send the mistaken requests, and read all keys."""
        self._read_watches()
        for path, text in mistakes():
            self._call("post", {"path": path, "text": text, "malformed": True})
        self._call("Range", {"key": _TO_THE_END, "range_end": _TO_THE_END})

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def _flags(self, **probabilities: float) -> Json:
        return {name: True for name, each in probabilities.items() if self._chance(each)}

    def _call(self, method: str, body: Json, *, gateway: bool | None = None) -> Json:
        return self._send(Step(method, body, self._chance(0.3) if gateway is None else gateway))

    def _send(self, step: Step) -> Json:
        reply = self._ask(step)
        self._revision = max(self._revision, int(reply.get("header", {}).get("revision", 0)))
        return reply

    # Keys

    def _key(self) -> str:
        return "" if self._chance(0.005) else b64(self._random.choice(KEYS))

    def _span(self, single: float) -> Json:
        if self._chance(single):
            return {"key": self._key()}
        if self._chance(0.25):
            return _prefix(self._random.choice((b"/", b"/a", b"/a/", b"/b")))
        if self._chance(0.3):
            return {"key": self._key(), "range_end": _TO_THE_END}
        key, end = sorted(self._random.choices(KEYS, k=2), reverse=self._chance(0.1))
        return {"key": b64(key), "range_end": b64(end)}

    def _some_revision(self) -> int:
        """Return a revision near the present or near the compaction."""
        if self._chance(0.2):
            return self._compacted + self._random.randint(-1, 2)
        return self._revision + 1 - int(self._random.expovariate(0.1))

    def _put(self, *, keeps: bool = True) -> Json:
        body: Json = {"key": self._key(), **self._flags(prev_kv=0.4)}
        if keeps:
            body |= self._flags(ignore_value=0.1, ignore_lease=0.1)
        if self._chance(0.1 if "ignore_value" in body else 0.95):
            body["value"] = b64(self._random.choice(VALUES))
        if self._chance(0.05 if "ignore_lease" in body else 0.2):
            body["lease"] = str(self._random.choice(LEASES))
        return body

    def _range(self, *, in_txn: bool = False) -> Json:
        body = self._span(0.25) | self._flags(keys_only=0.15, count_only=0.1, serializable=0.2)
        if self._chance(0.4):
            body["limit"] = self._random.choice((-1, 1, 1, 2, 3, 5, 2**63 - 1))
        if self._chance(0.15 if in_txn else 0.3):
            revision = self._some_revision()
            # A known difference: only in a transaction, etcd takes a negative revision as compacted.
            body["revision"] = max(revision, 0) if in_txn else revision
        if self._chance(0.3):
            body["sort_order"] = self._random.choice(("ASCEND", "DESCEND"))
        if self._chance(0.7 if "sort_order" in body else 0.1):
            body["sort_target"] = self._random.choice(("VERSION", "CREATE", "MOD", "VALUE"))
            if body.get("range_end") == _TO_THE_END:
                body["range_end"] = b64(EXTRA)
            if "sort_order" not in body:
                body.pop("limit", None)  # A known difference: etcd then limits before it sorts.
        for bound in ("min_mod", "max_mod", "min_create", "max_create"):
            if self._chance(0.06):
                body[f"{bound}_revision"] = self._some_revision()
        return body

    def _delete(self) -> Json:
        return self._span(0.7) | self._flags(prev_kv=0.5)

    def _compare(self) -> Json:
        target, field, value = self._random.choice(
            (
                ("VERSION", "version", self._random.randint(0, 3)),
                ("CREATE", "create_revision", self._random.choice((0, self._some_revision()))),
                ("MOD", "mod_revision", self._random.choice((0, self._some_revision()))),
                ("VALUE", "value", b64(self._random.choice(VALUES))),
                ("LEASE", "lease", str(self._random.choice((0, 0, *LEASES)))),
            )
        )
        result = self._random.choice(("EQUAL", "GREATER", "LESS", "NOT_EQUAL"))
        operand = {} if self._chance(0.03) else {field: value}
        return {**self._span(0.8), "target": target, "result": result, **operand}

    def _txn(self, depth: int, *, keeps: bool) -> Json:
        """Return a transaction. One that ``keeps`` values or leases of keys deletes none."""

        def operation() -> Json:
            kind = self._random.choices("prdt", (4, 3, 0 if keeps else 1.5, depth < 2))[0]
            if kind == "p":
                return {"request_put": self._put(keeps=keeps)}
            if kind == "r":
                return {"request_range": self._range(in_txn=True)}
            if kind == "d":
                return {"request_delete_range": self._delete()}
            return {"request_txn": self._txn(depth + 1, keeps=keeps)}

        return {
            "compare": [self._compare() for _ in range(self._random.choice((0, 1, 1, 1, 2)))],
            "success": [operation() for _ in range(self._random.randint(0, 4 - depth))],
            "failure": [operation() for _ in range(self._random.randint(0, 2))],
        }

    def _compact(self) -> None:
        self._read_watches()
        revision = self._some_revision()
        if "header" in self._call("Compact", {"revision": revision, "physical": True}):
            self._compacted = revision

    # Leases and locks

    def _lease(self) -> None:
        lease = {"ID": str(self._random.choice(LEASES))}
        ttl = self._random.choice((3600, 7200, 86_400, 9_000_000_000, 9_000_000_001))
        choices: list[tuple[str, Json]] = [
            ("LeaseGrant", lease | {"TTL": ttl}),
            ("LeaseRevoke", lease),
            ("LeaseKeepAlive", lease),
            ("LeaseTimeToLive", lease | self._flags(keys=0.7)),
            ("LeaseLeases", {}),
        ]
        self._call(*self._random.choices(choices, (5, 1.5, 1.5, 3, 0.7))[0])

    def _assigned_lease(self) -> None:
        self._call("LeaseGrant", {"TTL": 3600})
        for _ in range(2):
            self._call("Put", {"key": self._key(), "lease": ASSIGNED})
        self._call("LeaseKeepAlive", {"ID": ASSIGNED})
        self._call("LeaseTimeToLive", {"ID": ASSIGNED, "keys": True})
        self._call("LeaseRevoke", {"ID": ASSIGNED})
        self._compact_all()  # The name will stand for another id.

    def _compact_all(self) -> None:
        """Compact the whole history, so that no later reply mentions what it holds."""
        self._call("Put", {"key": b64(KEYS[1])})
        self._read_watches()
        self._call("Compact", {"revision": self._revision, "physical": True})
        self._compacted = self._revision

    def _lock(self) -> None:
        lease = str(self._random.choice((1, 2, 2**63 - 1)))
        self._call("LeaseGrant", {"ID": lease, "TTL": 3600})
        reply = self._call("Lock", {"name": b64(EXTRA + b"lock"), "lease": lease}, gateway=True)
        self._call("Range", _prefix(EXTRA + b"lock"))
        self._call("Unlock", {"key": reply["key"]}, gateway=True)

    # Watches

    def _create_watch(self) -> None:
        if len(self._watches) >= _MAX_WATCHES:
            self._cancel_watch()
        request = self._span(0.3) | self._flags(prev_kv=0.5, fragment=0.2, progress_notify=0.2)
        if self._chance(0.4):
            request["start_revision"] = max(1, self._some_revision() + self._random.choice((0, 3)))
        if self._chance(0.3):
            request["filters"] = [self._random.choice(("NOPUT", "NODELETE"))]
        if self._chance(0.3):
            request["watch_id"] = self._random.randint(1, 4)
        stream = next(self._gateway_streams) if self._chance(0.25) else self._random.randint(1, 2)
        self._open(stream, request)

    def _open(self, stream: int, request: Json) -> _Watch | None:
        start = request.get("start_revision", self._revision + 1)
        body = {"create_request": request}
        (reply,) = self._send(Step("Watch", body, stream > 2, stream, replies=1))["replies"]
        compacted = start if start == self._compacted else None
        watch = _Watch(stream, reply.get("watch_id", "0"), request, compacted)
        if not reply.get("canceled") and start >= self._compacted:
            self._watches.append(watch)
            return watch
        if not reply.get("canceled"):
            self._send(Step("Watch", {}, stream > 2, stream, replies=1))  # its cancellation
        if stream > 2 or not reply.get("canceled"):
            self._close(watch)
        return None

    def _close(self, watch: _Watch) -> None:
        if watch.stream > 2:
            self._send(Step("close stream", {}, stream=watch.stream))
        else:
            body = {"cancel_request": {"watch_id": watch.id}}
            self._send(Step("Watch", body, stream=watch.stream, replies=1))

    def _cancel_watch(self) -> None:
        if self._watches:
            watch = self._watches.pop(self._random.randrange(len(self._watches)))
            self._read(watch)
            self._close(watch)

    def _read_watch(self) -> None:
        if self._watches:
            self._read(self._random.choice(self._watches))

    def _read_watches(self) -> None:
        """Read every watch up to the current revision, which one transaction writes for all."""
        if not self._watches:
            return
        start = max(each.request.get("start_revision", 0) for each in self._watches)
        keys = sorted({each.request["key"] or _TO_THE_END for each in self._watches})
        written = self._mark(keys, start, delete=True)
        for watch in self._watches:
            self._read_until(watch, written)

    def _read(self, watch: _Watch) -> None:
        key, start = watch.request["key"] or _TO_THE_END, watch.request.get("start_revision", 0)
        delete = watch.request.get("filters") == ["NOPUT"]
        self._read_until(watch, self._mark([key], start, delete=delete))

    def _mark(self, keys: list[str], start: int, *, delete: bool) -> int:
        """Put keys at revision ``start`` or later, and return it. Delete them afterwards if asked to."""
        puts = {"success": [{"request_put": {"key": key, "value": "bQ=="}} for key in keys]}
        self._call("Txn", puts)
        while self._revision < start:
            self._call("Txn", puts)
        written = self._revision
        if delete:
            self._call("Txn", {"success": [{"request_delete_range": {"key": key}} for key in keys]})
        return written

    def _read_until(self, watch: _Watch, written: int) -> None:
        until = written if watch.request.get("filters") == ["NODELETE"] else self._revision
        body = {"watch_id": watch.id, "until": until, "compacted": watch.compacted}
        self._send(Step("read events", body, stream=watch.stream))

    def _progress(self) -> None:
        self._read_watches()
        stream = self._random.randint(1, 2)
        self._send(Step("Watch", {"cancel_request": {"watch_id": 999_999}}, stream=stream))
        self._send(Step("Watch", {"progress_request": {}}, stream=stream, replies=1))

    # Rare requests

    def _unusual(self) -> None:
        path, text = self._random.choice(_POSTS + _MALFORMED)
        post = {"path": path, "text": text, "malformed": (path, text) in _MALFORMED}
        reads = [{"request_range": {"key": b64(KEYS[1]), "count_only": True}}]
        size = self._random.choice((128, 129))
        short = {"ID": next(self._short_leases), "TTL": self._random.randint(-1, 2)}
        choices: list[tuple[str, Json]] = [
            ("post", post),
            ("Txn", {self._random.choice(("success", "failure")): reads * size}),
            ("Txn", {"compare": [{"key": b64(KEYS[1])}] * size}),
            (
                "Txn",
                {"success": [*reads * 100, {"request_txn": {"success": reads * (size - 101)}}]},
            ),
            ("Txn", {"success": [{}]}),
            ("LeaseGrant", short),
            (self._random.choice(("LeaseRevoke", "LeaseKeepAlive", "LeaseTimeToLive")), {}),
            ("Alarm", {}),
        ]
        self._call(*self._random.choices(choices, (6, 1, 1, 1, 1, 2, 1, 0.5))[0])

    # Episodes that are too costly to choose at random

    def large_values(self) -> None:
        """Write values near the limit, and watch a deletion that needs fragments."""
        span = _prefix(EXTRA + b"large/")
        self._open(1, span | {"prev_kv": True, "fragment": True})
        for name, size in ((b"1", 800_000), (b"2", 1_500_000), (b"3", 500_000), (b"4", 1_600_000)):
            self._call("Put", {"key": b64(EXTRA + b"large/" + name), "value": size})
        self._call("Range", span)
        self._call("DeleteRange", span)
        self._compact_all()

    def many_keys(self) -> None:
        """Write more keys than one step of a range or of a watch holds, all with one lease."""
        span, lease = _prefix(EXTRA + b"many/"), {"ID": "77"}
        self._call("LeaseGrant", lease | {"TTL": 3600})
        for batch in range(10):
            keys = [b64(EXTRA + b"many/%d" % (number * 10 + batch)) for number in range(128)]
            puts = [{"request_put": {"key": key, "lease": lease["ID"]}} for key in keys]
            self._call("Txn", {"success": puts})
        full = self._revision
        self._call("LeaseTimeToLive", lease | {"keys": True})
        self._call(*self._random.choice((("LeaseRevoke", lease), ("DeleteRange", span))))
        for options in ({}, {"limit": 1100}, {"limit": 3, "sort_order": "DESCEND"}):
            self._call("Range", span | {"revision": full} | options)
        self._open(2, span | {"start_revision": full - 5, "prev_kv": True})
        self._call("LeaseRevoke", lease)
        self._compact_all()

    def expiry(self) -> None:
        """Let a lease expire. This fails if a server stalls for seconds, so it is never recorded."""
        lease, span = next(self._short_leases), _prefix(EXTRA + b"expiring/")
        watch = self._open(1, span | {"prev_kv": True})
        assert watch is not None
        self._call("LeaseGrant", {"ID": lease, "TTL": 2})
        keys = [b64(EXTRA + b"expiring/" + name) for name in (b"b", b"a")]
        self._call("Txn", {"success": [{"request_put": {"key": k, "lease": lease}} for k in keys]})
        self._send(
            Step("read events", {"watch_id": watch.id, "until": self._revision + 1}, stream=1)
        )
        self._call("Range", span)
