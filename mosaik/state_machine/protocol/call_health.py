"""`CallHealth`: finds the commands and queries that keep failing, or come close to a time or size limit.

Theory of operation
-------------------
The code that enforces a limit compares each call with half of that limit, and tells `CallHealth`
only about the calls above it. So a fast, small call that succeeds costs a comparison for each
limit.

One slow call proves nothing, because it may have imported a module. A method is reported from its
third such call on, until ten minutes after its latest. The count is kept for a day after that, so
that a method which is called once a night is reported too. Rare failures among many successes do
not add up: a success starts their count again, unless the method has failed within those ten
minutes.

Only the names of methods and of exception classes are kept, never an argument or the text of an error.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Final, Literal

import msgspec

type CallKind = Literal["command", "query", "backfill"]
#: The time of a call, the bytes and the values of its arguments, the bytes that a command logs, and the
#: bytes of the result that a client gets.
type LimitName = Literal["time", "bytes", "values", "changes", "result"]

#: The part of a limit above which a call is recorded.
NEAR: Final = 0.5
#: What the error and the status advise for a call that takes too long.
TIME_REMEDY: Final = (
    "Touch fewer rows per call: pass a limit to Table.range or delete_range, keep a running sum, send a "
    "long list in several calls, or use a @backfill. Or raise election_timeout, of which the limit is a "
    "quarter"
)
#: The most reports of each of the two problems.
MAX_REPORTS: Final = 8
#: Seconds after its latest such call for which a method is reported.
REPORT_SECONDS: Final = 600.0
#: Seconds after which the count starts again.
_FORGET_SECONDS: Final = 25 * 3600.0
_MIN_COUNT: Final = 3
#: The most counts of each of the two problems. The one that has rested longest makes room.
_MAX_COUNTS: Final = 256
_MAX_NAME: Final = 100

_Name = Annotated[str, msgspec.Meta(max_length=_MAX_NAME)]


class CallReport(msgspec.Struct, frozen=True, kw_only=True):
    """A method whose calls use over half of a limit on one node, or keep failing there.

    Attributes:
        kind: ``"command"``, ``"query"`` or ``"backfill"``.
        method: Its name.
        count: The number of calls that came close to the limit, or that failed.
        limit: ``"time"``, ``"bytes"``, ``"values"``, ``"changes"`` or ``"result"``. Empty for failures.
        used: The fraction of the limit that the latest of those calls has used, between 0.5 and 1.
        error: The class of the latest failure's exception. Empty if there is a ``limit``.
    """

    kind: _Name
    method: _Name
    count: int
    limit: _Name = ""
    used: float = 0.0
    error: _Name = ""


@dataclass(slots=True)
class _Count:
    calls: int = 0
    latest_at: float = 0.0
    used: float = 0.0
    error: str = ""


#: By kind, method and limit, the latest last.
type _Counts = dict[tuple[str, str, str], _Count]


class CallHealth:
    """Counts the commands and queries of one group that fail on this node, or come close to a limit.

    Use it on the event loop.

    Attributes:
        failures: The counts of the methods that have failed. While it is empty, a caller may skip
            `on_success`.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._near_limit: Final[_Counts] = {}
        self.failures: Final[_Counts] = {}

    def on_use(self, kind: CallKind, method: str, limit: LimitName, used: float) -> None:
        """Record that a call has used the fraction ``used`` of a time or size limit, if that is over half."""
        if used > NEAR:
            self._count(self._near_limit, (kind, method, limit)).used = min(used, 1.0)

    def on_failure(self, kind: CallKind, method: str, error: BaseException) -> None:
        """Record that a call has failed, other than by a rejection."""
        self._count(self.failures, (kind, method, "")).error = type(error).__name__

    def on_success(self, kind: CallKind, method: str) -> None:
        """Forget the failures of a method, unless they are recent."""
        count = self.failures.get(key := (kind, method, ""))
        if count is not None and self._clock() >= count.latest_at + REPORT_SECONDS:
            del self.failures[key]

    def _count(self, counts: _Counts, key: tuple[str, str, str]) -> _Count:
        now, count = self._clock(), counts.pop(key, None)
        if count is None or now >= count.latest_at + _FORGET_SECONDS:
            count = _Count()
        count.calls += 1
        count.latest_at = now
        counts[key] = count
        if len(counts) > _MAX_COUNTS:
            del counts[next(iter(counts))]
        return count

    def reports(self) -> tuple[CallReport, ...]:
        """Return the methods that fail most often, and then those that are closest to a limit."""
        failing = sorted(self._current(self.failures), key=lambda each: -each.count)
        near_limit = sorted(self._current(self._near_limit), key=lambda each: -each.used)
        return (*failing[:MAX_REPORTS], *near_limit[:MAX_REPORTS])

    def _current(self, counts: _Counts) -> list[CallReport]:
        since = self._clock() - REPORT_SECONDS
        return [
            CallReport(
                kind=kind,
                method=method[:_MAX_NAME],
                count=count.calls,
                limit=limit,
                used=count.used,
                error=count.error[:_MAX_NAME],
            )
            for (kind, method, limit), count in counts.items()
            if count.calls >= _MIN_COUNT and count.latest_at > since
        ]
