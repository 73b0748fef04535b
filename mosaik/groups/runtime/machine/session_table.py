"""The replicated session table, which deduplicates retried commands (thesis §6.3).

Theory of operation
-------------------
A client that does not learn a command's outcome retries it, so the log may hold the command twice.
This table is fed by the same log as the state machine. For each session it caches, by sequence
number, the results that the client may not have received. A session's command falls into one of
three cases:

* Its sequence number has a cached result. If the command is the same, that result is returned.
  Otherwise the number was reused. Nothing is applied.
* Its sequence number is below the session's ``first_unanswered``. The result was discarded, so it
  is unknown whether the command was applied. It is not applied now.
* Otherwise it is applied, and its result is cached.

The table is a function of the log alone. A session expires after `SESSION_MS` without use, measured
by the entries' timestamps, which never decrease. Beyond `MAX_SESSIONS`, the least recently used
session is evicted. Beyond `MAX_RESULTS`, a session's lowest result is discarded and
``first_unanswered`` moves past it. These limits are part of the log format: replicas with different
values would diverge.

Results are cached as deep copies. A later command or the caller may mutate the original, and a
retry would then return different results on different replicas.

`find` and `store` implement these rules for one command. Usually, many consecutive entries are new
commands of one session. `are_new` recognizes that case, and `store_new` then leaves the table in the
same state as a call of `find` and `store` for each.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Sequence
from operator import sub
from typing import Any, Final, NamedTuple

from blake3 import blake3
from msgspec import Struct
from msgspec.structs import astuple

from mosaik.errors import Rejected
from mosaik.machines.values.copying import copy_value, detach
from mosaik.primitives.session_header import SESSION_OVERHEAD, SessionCommands, SessionHeader

#: How long an unused session is kept, in milliseconds of log time: one day.
SESSION_MS: Final = 24 * 60 * 60 * 1000
#: The most sessions that the table holds.
MAX_SESSIONS: Final = 10_000
#: The most results that it caches per session.
MAX_RESULTS: Final = 1024
#: A payload up to this size is cached instead of its fingerprint, which is rarely needed.
_MAX_CACHED_PAYLOAD: Final = 256


class CachedResult(Struct, frozen=True, gc=False):
    """The result of a session's command. ``command``, from `identify`, reveals a reused sequence number."""

    applied_at: int
    result: Any
    command: bytes = b""

    @property
    def fingerprint(self) -> bytes:
        is_payload = len(self.command) >= SESSION_OVERHEAD
        return fingerprint(self.command) if is_payload else self.command


class SessionState(NamedTuple):
    """One session as a snapshot holds it, with its cached results by sequence number."""

    session: int
    last_used: int
    first_unanswered: int
    results: dict[int, CachedResult]


class ResultDiscarded(NamedTuple):
    """The outcome of a command whose result is no longer cached. This entry was not applied.

    ``first_unanswered`` is the lowest sequence number that the session still accepts.
    """

    first_unanswered: int


def fingerprint(payload: bytes) -> bytes:
    """Return a short hash of the command in a session's payload. It is part of the log format."""
    return blake3(payload[SESSION_OVERHEAD:]).digest(8)


def identify(payloads: Sequence[bytes]) -> list[bytes]:
    """Return `CachedResult.command` for each payload: the payload, or its fingerprint if it is large."""
    return [each if len(each) <= _MAX_CACHED_PAYLOAD else fingerprint(each) for each in payloads]


class SequenceReused:
    """The outcome of a command whose sequence number another command has used. It was not applied."""

    def __repr__(self) -> str:
        return "sequence reused"


SEQUENCE_REUSED: Final = SequenceReused()


class UnknownSession:
    """The outcome of a command whose session is closed, expired or unknown. It was not applied."""

    def __repr__(self) -> str:
        return "unknown session"


UNKNOWN_SESSION: Final = UnknownSession()


#: Results of exactly these types need no copy.
IMMUTABLE: Final = frozenset((type(None), bool, int, float, str, bytes))


def _is_immutable(result: Any) -> bool:
    if isinstance(result, Struct) and result.__struct_config__.frozen:
        return IMMUTABLE.issuperset(map(type, astuple(result)))
    return type(result) in IMMUTABLE


def copy_result(result: Any) -> Any:
    """Return a copy of a result for the cache, or the result itself if it cannot change."""
    if _is_immutable(result):
        return result
    try:
        return detach(result) if isinstance(result, Rejected) else copy_value(result)
    except Exception:  # noqa: BLE001 - an uncopyable result is still a valid result
        return result


def _copy(cached: CachedResult) -> CachedResult:
    return CachedResult(cached.applied_at, copy_result(cached.result), cached.command)


class _Session:
    __slots__ = ("first_unanswered", "highest", "last_used", "results")

    def __init__(self, last_used: int) -> None:
        self.last_used = last_used
        self.first_unanswered = 0
        #: No cached result has a higher sequence number.
        self.highest = 0
        self.results: dict[int, CachedResult] = {}

    def acknowledge(self, first_unanswered: int) -> None:
        """Discard the results below ``first_unanswered``, which must be higher than before."""
        if first_unanswered - self.first_unanswered <= len(self.results):
            for sequence in range(self.first_unanswered, first_unanswered):
                self.results.pop(sequence, None)
        else:  # A resumed session skips far ahead.
            self.results = {n: each for n, each in self.results.items() if n >= first_unanswered}
        self.first_unanswered = first_unanswered


class SessionTable:
    """The sessions that are open as of the last applied entry."""

    def __init__(self) -> None:
        #: Ordered from the least to the most recently used.
        self._sessions: OrderedDict[int, _Session] = OrderedDict()

    def __len__(self) -> int:
        return len(self._sessions)

    def clear(self) -> None:
        """Remove all sessions, when the state machine is reset or a new cluster begins."""
        self._sessions.clear()

    def export(self) -> list[SessionState]:
        """Return a copy of the sessions, from the least to the most recently used."""
        return [
            SessionState(session, state.last_used, state.first_unanswered, state.results.copy())
            for session, state in self._sessions.items()
        ]

    def load(self, sessions: Iterable[SessionState]) -> None:
        self.clear()
        for session, last_used, first_unanswered, results in sessions:
            state = self._sessions[session] = _Session(last_used)
            state.first_unanswered, state.results = first_unanswered, results
            state.highest = max(results, default=0)

    def open(self, session: int, time_ms: int) -> None:
        """Open a session. Opening it again, as a retry does, keeps its state."""
        self._expire(time_ms)
        existing = self._sessions.pop(session, None) or _Session(time_ms)
        existing.last_used = time_ms
        self._sessions[session] = existing
        while len(self._sessions) > MAX_SESSIONS:
            del self._sessions[next(iter(self._sessions))]

    def close(self, session: int) -> None:
        self._sessions.pop(session, None)

    def find(
        self, header: SessionHeader, time_ms: int
    ) -> CachedResult | ResultDiscarded | UnknownSession | None:
        """Return the known outcome of a command, or None if it must be applied.

        The lookup also renews the session and discards the results that the client has
        acknowledged.
        """
        self._expire(time_ms)
        session = self._sessions.get(header.session)
        if session is None:
            return UNKNOWN_SESSION
        session.last_used = time_ms
        if header.first_unanswered > session.first_unanswered:
            session.acknowledge(header.first_unanswered)
        self._sessions.move_to_end(header.session)
        existing = session.results.get(header.sequence)
        if existing is not None:
            return _copy(existing)
        return (
            ResultDiscarded(session.first_unanswered)
            if header.sequence < session.first_unanswered
            else None
        )

    def store(self, header: SessionHeader, cached: CachedResult) -> None:
        session = self._sessions[header.session]
        session.results[header.sequence] = _copy(cached)
        session.highest = max(session.highest, header.sequence)
        if len(session.results) > MAX_RESULTS:  # The client is not acknowledging its results.
            lowest = min(session.results)
            del session.results[lowest]
            session.first_unanswered = lowest + 1

    def are_new(self, commands: SessionCommands, last_time_ms: int) -> bool:
        """Return True if each command must be applied, and none would push a result out of the cache.

        False only means that the commands must be looked up one by one.
        """
        session, sequences = self._sessions.get(commands.session), commands.sequences
        if session is None or last_time_ms - session.last_used > SESSION_MS:
            return False
        first = sequences[0]
        if first <= session.highest or first < session.first_unanswered:
            return False
        # After each command, the cached results lie between its two numbers.
        windows = list(map(sub, sequences, commands.first_unanswered))
        is_consecutive = sequences == tuple(range(first, first + len(sequences)))
        return is_consecutive and min(windows) >= 0 and max(windows) < MAX_RESULTS

    def store_new(
        self, commands: SessionCommands, count: int, cached: dict[int, CachedResult], time_ms: int
    ) -> None:
        """Record that the first ``count`` (at least 1) of the commands that `are_new` accepted were applied.

        ``cached`` has their results from `copy_result`, and ``time_ms`` is the log time of the last
        one.
        """
        session = self._sessions[commands.session]
        session.last_used = time_ms
        self._sessions.move_to_end(commands.session)
        self._expire(time_ms)
        session.results.update(cached)
        session.highest = commands.sequences[count - 1]
        first_unanswered = max(commands.first_unanswered[:count])
        if first_unanswered > session.first_unanswered:
            session.acknowledge(first_unanswered)

    def _expire(self, time_ms: int) -> None:
        while self._sessions:
            session, state = next(iter(self._sessions.items()))
            if time_ms - state.last_used <= SESSION_MS:
                return
            del self._sessions[session]
