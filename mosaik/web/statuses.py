"""Maps each mosaik error to an HTTP status, and says whether the request is safe to retry."""

from dataclasses import dataclass
from typing import Final

from mosaik import errors

#: Seconds, by status. An election is soon over, but a share of keys has room only when keys expire.
_RETRY_AFTER: Final = {429: 60, 503: 1}


@dataclass(frozen=True)
class HttpError:
    """The answer to a request that a mosaik error has ended.

    Attributes:
        status: The HTTP status. After 429 and 503, the same request may succeed later.
        is_retry_safe: The call that raised is known to have had no effect. If this is False, repeat it
            only with its idempotency key. It says nothing about earlier calls of the handler.
        detail: A text that the public may see: the message of the application's own `Rejected`, and
            otherwise a fixed one, which names no node, path, code or stored value.
    """

    status: int
    is_retry_safe: bool
    detail: str

    @property
    def headers(self) -> dict[str, str]:
        """The response's headers: `Retry-After` if a retry is safe and may help, and otherwise none.

        That header makes some clients repeat the request by themselves.
        """
        seconds = _RETRY_AFTER.get(self.status) if self.is_retry_safe else None
        return {} if seconds is None else {"Retry-After": str(seconds)}


_INTERNAL: Final = HttpError(500, False, "internal error")
_UNAVAILABLE: Final = HttpError(503, True, "the service is unavailable; try again")
_UNKNOWN: Final = HttpError(
    503, False, "the request may have taken effect; repeat it only with the same idempotency key"
)
_REFUSED: Final = HttpError(409, True, "the request was refused")
#: An error has the answer of its nearest class.
_ANSWERS: Final[dict[type, HttpError]] = {
    errors.InvalidIdempotencyKey: HttpError(400, True, "the idempotency key is missing or invalid"),
    errors.PermissionDenied: HttpError(403, True, "permission denied"),
    errors.DuplicateKey: HttpError(409, True, "a value that must be unique is already in use"),
    errors.IdempotencyConflict: HttpError(
        409, True, "the idempotency key was used for a different request"
    ),
    errors.RejectionUnavailable: HttpError(
        409, True, "the request was refused and had no effect; the reason is not available"
    ),
    errors.BatchRejected: HttpError(409, False, "a part of the request was refused"),
    errors.LockUnavailable: HttpError(409, True, "the resource is locked"),
    errors.Compacted: HttpError(410, True, "these events are no longer kept"),
    errors.NotRetained: HttpError(410, True, "this state is no longer kept"),
    # These two do not always tell an argument from a result.
    errors.FrameTooLarge: HttpError(413, False, "a value is too large"),
    errors.CodecError: HttpError(422, False, "a value has the wrong type or is out of range"),
    errors.TooManyKeys: HttpError(429, True, "too many requests; try again later"),
    errors.CommandFailed: HttpError(500, True, "internal error; the request had no effect"),
    errors.ResultUnavailable: HttpError(
        410, False, "the request took effect, but its result is not available"
    ),
    errors.Offline: _UNAVAILABLE,
    errors.QueryOffline: _UNAVAILABLE,
    errors.VersionNotInForce: _UNAVAILABLE,
    errors.NetworkError: _UNAVAILABLE,
    errors.StreamClosed: _UNAVAILABLE,
    errors.OutcomeUnknown: _UNKNOWN,
    errors.GroupTerminated: _UNKNOWN,
    errors.ClusterLost: _UNKNOWN,
    errors.LeaseLost: _UNKNOWN,
    errors.LinkClosed: _UNKNOWN,
    errors.ProtocolViolation: _UNKNOWN,
}


def http_error(error: Exception) -> HttpError:
    """Return the HTTP status of an error, whether a retry is safe, and a text for the response.

    | Status | A retry is safe | Only with the idempotency key |
    |---|---|---|
    | 400 | `InvalidIdempotencyKey` | |
    | 403 | `PermissionDenied` | |
    | 409 | Any other `Rejected`, `LockUnavailable` | `BatchRejected` |
    | 410 | `Compacted`, `NotRetained` | `ResultUnavailable`: the request took effect |
    | 413 | | `FrameTooLarge` |
    | 422 | | `CodecError` |
    | 429 | `TooManyKeys` | |
    | 500 | `CommandFailed` | Every exception that is not listed |
    | 503 | Any other `Offline`, `QueryOffline` | `OutcomeUnknown`, `GroupTerminated`, `ClusterLost` |
    | 503 | `VersionNotInForce`, `StreamClosed` | `LeaseLost` |
    | 503 | Any other `NetworkError` | `LinkClosed`, `ProtocolViolation` |

    Your subclass of `Rejected` can choose its status with an attribute, such as `http_status = 404`.
    A `CodecError` whose cause is a `RemoteTraceback` is a bug of a query or its result, and gives 500.
    A `VersionNotInForce` with `is_retired` gives 422, because no retry can help.
    A retry is safe after a `GroupTerminated` or `ClusterLost` whose `is_in_doubt` is False, as for a query.
    """
    if isinstance(error, errors.GroupTerminated | errors.ClusterLost) and not error.is_in_doubt:
        return _UNAVAILABLE
    if isinstance(error, errors.CodecError) and isinstance(error.__cause__, errors.RemoteTraceback):
        return _INTERNAL
    if isinstance(error, errors.VersionNotInForce) and error.is_retired:
        return HttpError(422, True, "the request uses something that is no longer supported")
    answer = next((_ANSWERS[cls] for cls in type(error).__mro__ if cls in _ANSWERS), None)
    if not isinstance(error, errors.Rejected):
        return answer or _INTERNAL
    if _has_own_text(type(error)):
        return answer or _REFUSED
    if answer is None or hasattr(error, "http_status"):
        return HttpError(getattr(error, "http_status", 409), True, str(error))
    return answer


def _has_own_text(cls: type) -> bool:
    """Return True if mosaik itself defines this subclass of `Rejected`, so its message is not for the public.

    mosaik never raises a plain `Rejected`, so that class counts as the application's.
    """
    return cls is not errors.Rejected and cls.__module__.startswith("mosaik.")
