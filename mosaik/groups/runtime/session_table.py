"""What every replica remembers of sessions, so that a command that is given again is applied once.

Theory of operation
-------------------
A client that does not learn the outcome of a command has to give it again, and the log may then hold it
twice. The table here stands beside the state machine and is fed by the same log: for each session the
answers that its client may not have got yet, under the commands' numbers. A number that is there is
answered from the table, if the command is the same one; one below what the client said it has answers for
is not applied, as nobody can tell any more whether it was; any other is applied (thesis §6.3).

All of it is a function of the log alone. A session that was not used for `SESSION_MS` of the *log's* time
(the entries' own, which never goes back) is forgotten, and so is the one that was not used for longest when
there are more than `MAX_SESSIONS`. Where one has more than `MAX_RESULTS` to keep, those under the lowest
numbers go, and all numbers below count as had. These limits are constants of the format: replicas that
differed in them would part.

What is kept is a copy. The machine may answer with what later commands change, and the caller may change what
he got, so that the same command would be answered otherwise the second time, and elsewhere.
"""

from __future__ import annotations

from copy import deepcopy
from typing import Any, Final, NamedTuple

from mosaik.primitives.ids import Digest
from mosaik.primitives.session_header import SessionHeader

__all__ = [
    "MAX_RESULTS",
    "MAX_SESSIONS",
    "SEQUENCE_REUSED",
    "SESSION_MS",
    "UNKNOWN_SESSION",
    "CachedResult",
    "ResultDiscarded",
    "SequenceReused",
    "SessionTable",
    "UnknownSession",
    "fingerprint",
]

#: A session is kept for so many milliseconds of the log's time after it was used last: one day.
SESSION_MS: Final = 24 * 60 * 60 * 1000
#: So many are kept.
MAX_SESSIONS: Final = 10_000
#: And so many answers for each.
MAX_RESULTS: Final = 1024


class CachedResult(NamedTuple):
    """What a command was answered when it was applied.

    Attributes:
        at: the index where it was applied.
        command: the `fingerprint` of the command, by which another one under the same number is told.
    """

    applied_at: int
    result: Any
    command: bytes = b""


class ResultDiscarded(NamedTuple):
    """The answer to a command whose number is below the session's floor: it was not applied now.

    Attributes:
        floor: the lowest number that is not.
    """

    first_unanswered: int


def fingerprint(payload: bytes) -> bytes:
    """Names a command. A part of the format, as replicas must agree on which commands are equal."""
    return Digest.hash(payload)[:8]


class SequenceReused:
    """The answer to a command whose number another command had: it was not applied."""

    def __repr__(self) -> str:
        return "taken"


SEQUENCE_REUSED: Final = SequenceReused()


class UnknownSession:
    """The answer to a command of a session that is not there (any more): it was not applied."""

    def __repr__(self) -> str:
        return "expired"


UNKNOWN_SESSION: Final = UnknownSession()


def _copy(cached: CachedResult) -> CachedResult:
    try:
        return cached._replace(result=deepcopy(cached.result))
    except Exception:  # noqa: BLE001 - a class may refuse in any way, and its answer is good nevertheless
        return cached


class _Session:
    __slots__ = ("first_unanswered", "last_used", "results")

    def __init__(self, last_used: int) -> None:
        self.last_used = last_used
        self.first_unanswered = 0
        self.results: dict[int, CachedResult] = {}


class SessionTable:
    """The sessions that one log has open, at the entry that was applied last."""

    def __init__(self) -> None:
        #: In the order of last use.
        self._sessions: dict[int, _Session] = {}

    def __len__(self) -> int:
        return len(self._sessions)

    def clear(self) -> None:
        """Begins again, as the machine does."""
        self._sessions = {}

    def open(self, session: int, time_ms: int) -> None:
        """A client opens a session; opened once more, it goes on."""
        self._expire(time_ms)
        known = self._sessions.pop(session, None) or _Session(time_ms)
        known.last_used = time_ms
        self._sessions[session] = known
        while len(self._sessions) > MAX_SESSIONS:
            del self._sessions[next(iter(self._sessions))]

    def close(self, session: int) -> None:
        """A client needs its session no more."""
        self._sessions.pop(session, None)

    def find(
        self, header: SessionHeader, time_ms: int
    ) -> CachedResult | ResultDiscarded | UnknownSession | None:
        """What is known of a command; None when it has to be applied."""
        self._expire(time_ms)
        session = self._sessions.pop(header.session, None)
        if session is None:
            return UNKNOWN_SESSION
        session.last_used = time_ms
        if header.first_unanswered > session.first_unanswered:
            session.first_unanswered = header.first_unanswered
            session.results = {
                n: a for n, a in session.results.items() if n >= header.first_unanswered
            }
        self._sessions[header.session] = session
        known = session.results.get(header.sequence)
        if known is not None:
            return _copy(known)
        return (
            ResultDiscarded(session.first_unanswered)
            if header.sequence < session.first_unanswered
            else None
        )

    def store(self, header: SessionHeader, cached: CachedResult) -> None:
        """A command that had to be applied was answered."""
        session = self._sessions[header.session]
        session.results[header.sequence] = _copy(cached)
        if len(session.results) > MAX_RESULTS:  # the client does not say what it has got
            lowest = min(session.results)
            del session.results[lowest]
            session.first_unanswered = lowest + 1

    def _expire(self, time_ms: int) -> None:
        while self._sessions:
            session, state = next(iter(self._sessions.items()))
            if time_ms - state.last_used <= SESSION_MS:
                return
            del self._sessions[session]
