"""The errors of calls. Clients recognize etcd's errors by their texts, so those must match exactly."""

from enum import IntEnum
from http import HTTPStatus
from typing import Final

from mosaik import errors
from mosaik.machines.key_value import KeyValueRejected
from mosaik.replica.requests.accounts import EtcdOverloaded


class Code(IntEnum):
    """A gRPC status code, with the HTTP status that the gateway gives it."""

    http: HTTPStatus

    def __new__(cls, code: int, http: int = 500) -> Code:
        member = int.__new__(cls, code)
        member._value_, member.http = code, HTTPStatus(http)
        return member

    UNKNOWN = 2, 500
    INVALID_ARGUMENT = 3, 400
    DEADLINE_EXCEEDED = 4, 504
    NOT_FOUND = 5, 404
    PERMISSION_DENIED = 7, 403
    RESOURCE_EXHAUSTED = 8, 429
    FAILED_PRECONDITION = 9, 412
    OUT_OF_RANGE = 11, 400
    UNIMPLEMENTED = 12, 501
    INTERNAL = 13, 500
    UNAVAILABLE = 14, 503
    UNAUTHENTICATED = 16, 401


class StatusError(Exception):
    """The error with which a call fails: a gRPC status code and a message for the etcd client."""

    def __init__(self, code: Code, text: str) -> None:
        super().__init__(code, text)
        self.code: Final = code
        self.text: Final = text


def invalid(text: str) -> StatusError:
    """Return etcd's error for an invalid request."""
    return StatusError(Code.INVALID_ARGUMENT, f"etcdserver: {text}")


def too_large() -> StatusError:
    """Return etcd's error for a request that exceeds a limit in bytes."""
    return invalid("request is too large")


def invalid_token() -> StatusError:
    """Return etcd's error after which clients log in again, and repeat their call."""
    return StatusError(Code.UNAUTHENTICATED, "etcdserver: invalid auth token")


def no_leader() -> StatusError:
    """Return etcd's error for a call that requires a leader."""
    return StatusError(Code.UNAVAILABLE, "etcdserver: no leader")


def stopped() -> StatusError:
    """Return the error for a call that ends because its connection, the etcd port or the group has closed."""
    return StatusError(Code.UNAVAILABLE, "etcdserver: server stopped")


def from_browser() -> StatusError:
    """Return the error that refuses a request from a web page, which is recognized by its Origin header."""
    return StatusError(Code.PERMISSION_DENIED, "mosaik: requests from web pages are refused")


def unimplemented(path: bytes) -> StatusError:
    """Return the error for a method of etcd's API that mosaik does not implement."""
    if b".Auth/" in path or b"/auth/" in path:
        remedy = (
            "It stores no users or roles; create a name and its password with `mosaik key issue`"
        )
    elif path.lower().endswith(b"/snapshot"):
        remedy = "Take a backup with `mosaik backup`"
    else:
        remedy = (
            "It serves KV, Watch, Lease, Lock, Maintenance, MemberList and Authenticate; "
            "use the `mosaik` command to change the members"
        )
    name = path[:100].decode(errors="replace")
    return StatusError(Code.UNIMPLEMENTED, f"mosaik does not serve {name}. {remedy}")


_REJECTIONS: Final = {
    "compacted": (Code.OUT_OF_RANGE, "mvcc: required revision has been compacted"),
    "future_revision": (Code.OUT_OF_RANGE, "mvcc: required revision is a future revision"),
    "lease_not_found": (Code.NOT_FOUND, "requested lease not found"),
    "lease_exists": (Code.FAILED_PRECONDITION, "lease already exists"),
    "key_not_found": (Code.INVALID_ARGUMENT, "key not found"),
    "quota": (Code.RESOURCE_EXHAUSTED, "mvcc: database space exceeded"),
    "importing": (
        Code.UNAVAILABLE,
        "an import is unfinished; wait for `mosaik kv import`, or run it again",
    ),
}


def rejection(reason: str) -> StatusError:
    """Return etcd's error for the reason of a `KeyValueRejected`."""
    code, text = _REJECTIONS[reason]
    return StatusError(code, f"etcdserver: {text}")


def status_of(error: Exception) -> StatusError:
    """Translate an exception into a gRPC status. An unexpected exception is a bug, and becomes INTERNAL."""
    match error:
        case StatusError():
            return error
        case KeyValueRejected():
            return rejection(error.reason)
        case errors.PermissionDenied(reason="expired"):
            return invalid_token()
        case errors.PermissionDenied():
            return StatusError(Code.PERMISSION_DENIED, "etcdserver: permission denied")
        case errors.FrameTooLarge():
            return too_large()
        case errors.ConfigError() | errors.CodecError() | errors.Rejected():
            return StatusError(Code.INVALID_ARGUMENT, f"mosaik: {error}")
        case errors.VersionNotInForce():
            return StatusError(Code.FAILED_PRECONDITION, f"mosaik: {error}")
        case errors.GroupTerminated() | OSError():
            return stopped()
        case EtcdOverloaded():
            return StatusError(Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests")
        case errors.GroupError():
            # As in etcd, this text says that a write may still be applied.
            return StatusError(Code.UNAVAILABLE, "etcdserver: request timed out")
        case _:
            return StatusError(Code.INTERNAL, "mosaik: internal error; see the member's log")
