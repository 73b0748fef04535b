"""Who may bond, by the tickets in his entry, and when that has to be looked at again.

Theory of operation
-------------------
A judgement holds for one version of a peer's entry, under the validators' present keys, until a time that it
names: a ticket expires, or is not valid yet. So it is kept, and made again when any of the three changes. To
check a signature takes up to a millisecond, and there may be several tickets and keys: so whoever asks for a
judgement asks for one in a turn of the loop, and strangers do not get to say how many there are.

What a peer is refused for goes into the log of this node and into a count. The peer is told that it may not
bond, and nothing else: a reason would teach a stranger what to try next.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from mosaik._util.logging import RateLimitedLog
from mosaik.errors import InvalidTicket
from mosaik.groups.config import GroupConfig
from mosaik.primitives.ids import PeerId
from mosaik.primitives.peer import SignedPeerEntry
from mosaik.tickets import watch

__all__ = ["NO_TICKET", "Admission"]

log = logging.getLogger("mosaik.groups")

#: All that a refused peer hears.
NO_TICKET: Final = "no ticket that this group asks for"


class _Verdict(NamedTuple):
    """Of one version of an entry.

    Attributes:
        until: the wall clock's seconds since 1970 up to which it holds.
    """

    entry: SignedPeerEntry
    allowed: bool
    until: float


class Admission:
    """Judges entries for one group.

    Args:
        config: the group, with its validators.
        changed: called when the validators' keys have changed, so that everybody has to be judged anew.
    """

    def __init__(self, config: GroupConfig, on_keys_changed: Callable[[], None]) -> None:
        self._config = config
        self._on_keys_changed = on_keys_changed
        self._limited_log = RateLimitedLog(log)
        self._verdicts: dict[PeerId, _Verdict] = {}
        self._unwatch = watch(config.auth, self._on_keys_rotated)

    def allows(self, entry: SignedPeerEntry) -> bool:
        """Whether this entry lets its peer bond now."""
        allowed = self.cached_verdict(entry)
        if allowed is None:
            verdict = self._verdicts[entry.entry.peer] = self._evaluate(entry, time.time())
            allowed = verdict.allowed
        return allowed

    def cached_verdict(self, entry: SignedPeerEntry) -> bool | None:
        """What `allows` has said of this entry, if that still holds. Costs next to nothing."""
        if not self._config.auth:
            return True
        known = self._verdicts.get(entry.entry.peer)
        if known is None or known.entry != entry or time.time() >= known.until:
            return None
        return known.allowed

    def _evaluate(self, entry: SignedPeerEntry, now: float) -> _Verdict:
        try:
            expiration = self._config.authorize_peer(entry.entry, now)
        except InvalidTicket as error:
            peer = entry.entry.peer.short
            self._limited_log.warning("%s: %s may not bond: %s", self._config, peer, error.reason)
            retry = float("inf") if error.retry_at is None else error.retry_at
            return _Verdict(entry, allowed=False, until=retry)
        return _Verdict(entry, allowed=True, until=expiration.seconds)

    @property
    def next_expiry(self) -> float:
        """Seconds from now until some judgement ends; infinite when none does."""
        ends = min((each.until for each in self._verdicts.values()), default=float("inf"))
        return max(0.0, ends - time.time())

    def drop_expired(self) -> None:
        """Forgets what does not hold any more."""
        now = time.time()
        for peer in [peer for peer, each in self._verdicts.items() if now >= each.until]:
            del self._verdicts[peer]

    def retain(self, peers: Iterable[PeerId]) -> None:
        """Forgets whoever is not there any more."""
        kept = set(peers)
        for peer in [peer for peer in self._verdicts if peer not in kept]:
            del self._verdicts[peer]

    def _on_keys_rotated(self) -> None:
        self._verdicts.clear()
        self._on_keys_changed()

    def end(self) -> None:
        """Nobody is judged any more."""
        self._unwatch()
