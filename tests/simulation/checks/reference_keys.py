"""A reference implementation of idempotency keys: a list of first uses, without pages, index or expiry."""

from enum import StrEnum
from math import ceil
from typing import Final, NamedTuple

from mosaik.primitives.membership import DEFAULT_KEY_LIMITS, KeyLimits
from mosaik.primitives.session_header import KEY_SIZE, SessionHeader, SessionOp

__all__ = ["Decision", "ReferenceKeys", "Verdict"]


class Verdict(StrEnum):
    """What the log makes of a command with a key."""

    NEW = "new"
    KNOWN = "known"
    CONFLICT = "conflict"
    FULL = "full"
    #: The key is new, but the leader has left out the command.
    SEND_AGAIN = "send again"


class Decision(NamedTuple):
    """A verdict, and the log index from which its result or error is. That of `KNOWN` is the first use."""

    verdict: Verdict
    log_index: int


class _Use(NamedTuple):
    header: SessionHeader
    log_index: int
    time_ms: int


class ReferenceKeys:
    """The keys of one log. No caller of a run has a credential, and there are only a few scopes.

    Attributes:
        reused: How many new keys had been used before.
    """

    def __init__(self) -> None:
        self.reused = 0
        self._limits = DEFAULT_KEY_LIMITS
        self._floor_ms = 0
        #: Every first use, in the slices of time in which the shares count them.
        self._slices: Final[list[list[_Use]]] = []

    def change_limits(self, limits: KeyLimits, time_ms: int) -> None:
        self._floor_ms = self._oldest(time_ms)
        self._limits = limits

    def _oldest(self, time_ms: int) -> int:
        return max(self._floor_ms, time_ms - self._limits.period_ms)

    def live_use(self, header: SessionHeader, time_ms: int) -> _Use | None:
        """Return the first use of a command's key, unless that has expired."""
        same = self._uses_of(header)
        return same[-1] if same and same[-1].time_ms >= self._oldest(time_ms) else None

    def _uses_of(self, header: SessionHeader) -> list[_Use]:
        key = header.key[:KEY_SIZE]
        return [it for uses in self._slices for it in uses if it.header.key[:KEY_SIZE] == key]

    def decide(self, header: SessionHeader, index: int, time_ms: int) -> Decision:
        """Process the next command of a session, which has a key."""
        oldest, limits = self._oldest(time_ms), self._limits
        if (first := self.live_use(header, time_ms)) is not None:
            if first.header.key != header.key:
                return Decision(Verdict.CONFLICT, index)
            return Decision(Verdict.KNOWN, first.log_index)
        live = [uses for uses in self._slices if uses[-1].time_ms >= oldest]
        scopes = [use.header.scope for uses in live for use in uses]
        is_scope_full = scopes.count(header.scope) >= ceil(limits.count * 3 / 10)
        if is_scope_full or len(scopes) >= ceil(limits.count * 2 / 3):
            return Decision(Verdict.FULL, index)
        if header.op is SessionOp.REPEAT:
            return Decision(Verdict.SEND_AGAIN, index)
        if not live or time_ms - live[-1][0].time_ms > limits.period_ms // 24:
            self._slices.append([])
        self.reused += bool(self._uses_of(header))
        self._slices[-1].append(_Use(header, index, time_ms))
        return Decision(Verdict.NEW, index)

    def release_last(self) -> None:
        """Forget the newest first use."""
        self._slices[-1].pop()
        if not self._slices[-1]:
            self._slices.pop()
