"""The steps of a transcript, and everything in a reply that is not compared.

docs/reference/etcd.md lists these differences for users. Keep the two in step.
"""

import hashlib
import json
from typing import Any, Final, cast

import msgspec

Json = dict[str, Any]

#: Leases with these ids expire within seconds, so a list of leases may or may not have them.
SHORT_LEASES: Final = range(10**6, 2 * 10**6)
#: The seconds that may pass between the renewal of a lease and a question about it.
_MAX_AGE: Final = 900
#: Longer strings and lists are replaced with their digests, to keep a transcript small.
_MAX_LENGTH: Final = 100


class Step(msgspec.Struct, frozen=True, omit_defaults=True):
    """A request, or an action on a stream of watches.

    Attributes:
        method: A method of etcd, or ``read events``, ``close stream`` or ``post``.
        body: The request.
        gateway: It goes through the JSON gateway instead of gRPC.
        stream: The number of the stream of watches. The first step opens it.
        replies: How many replies a request on that stream gets, not counting events.
    """

    method: str
    body: Json
    gateway: bool = False
    stream: int = 0
    replies: int = 0


def normalize(step: Step, reply: Json) -> Json:
    """Remove from a reply what two correct servers need not agree on."""
    if "grantedTTL" in reply:
        if 0 <= int(reply["grantedTTL"]) - int(reply.get("TTL", 0)) < _MAX_AGE:
            reply["TTL"] = "nearly all"
        reply.get("keys", []).sort()  # etcd iterates over a hash map
    elif step.method == "LeaseLeases":
        ids = sorted(int(each["ID"]) for each in reply.pop("leases", ()))
        reply["leases"] = [each for each in ids if each not in SHORT_LEASES]
    elif step.method == "post" and step.body.get("malformed") and "status" in reply:
        # The texts are those of each server's JSON parser.
        reply = {name: reply.get(name) for name in ("status", "code")}
    elif step.method == "read events":
        # etcd 3.4.23 loses the deletions at the compacted revision; mosaik delivers them.
        lost = ("DELETE", str(step.body.get("compacted")))
        events: list[Json] = reply.get("events", [])
        reply["events"] = [e for e in events if (e.get("type"), e["kv"]["mod_revision"]) != lost]
    result: Json = _shorten(reply)
    return result


def _shorten(value: Any) -> Any:
    """Hide which cluster, member and term answered, and abbreviate what is long."""
    if isinstance(value, dict):
        return {
            name: "set" if name in {"cluster_id", "member_id", "raft_term"} else _shorten(each)
            for name, each in cast("Json", value).items()
        }
    if isinstance(value, list):
        items = [_shorten(each) for each in cast("list[object]", value)]
        return items if len(items) <= _MAX_LENGTH else _digest(items)
    return _digest(value) if isinstance(value, str) and len(value) > 2 * _MAX_LENGTH else value


def _digest(value: str | list[Any]) -> str:
    digest = hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()
    return f"length {len(value)}, digest {digest[:16]}"
