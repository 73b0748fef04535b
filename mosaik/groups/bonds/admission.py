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


class _Judgement(NamedTuple):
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

    def __init__(self, config: GroupConfig, changed: Callable[[], None]) -> None:
        self._config = config
        self._changed = changed
        self._quiet = RateLimitedLog(log)
        self._judged: dict[PeerId, _Judgement] = {}
        self._unwatch = watch(config.auth, self._rotated)

    def allows(self, entry: SignedPeerEntry) -> bool:
        """Whether this entry lets its peer bond now."""
        found = self.found(entry)
        if found is None:
            judgement = self._judged[entry.entry.peer] = self._judge(entry, time.time())
            found = judgement.allowed
        return found

    def found(self, entry: SignedPeerEntry) -> bool | None:
        """What `allows` has said of this entry, if that still holds. Costs next to nothing."""
        if not self._config.auth:
            return True
        known = self._judged.get(entry.entry.peer)
        if known is None or known.entry != entry or time.time() >= known.until:
            return None
        return known.allowed

    def _judge(self, entry: SignedPeerEntry, now: float) -> _Judgement:
        try:
            expiration = self._config.authorize_peer(entry.entry, now)
        except InvalidTicket as error:
            peer = entry.entry.peer.short
            self._quiet.warning("%s: %s may not bond: %s", self._config, peer, error.reason)
            retry = float("inf") if error.retry_at is None else error.retry_at
            return _Judgement(entry, allowed=False, until=retry)
        return _Judgement(entry, allowed=True, until=expiration.seconds)

    @property
    def look_again(self) -> float:
        """Seconds from now until some judgement ends; infinite when none does."""
        ends = min((each.until for each in self._judged.values()), default=float("inf"))
        return max(0.0, ends - time.time())

    def forget_ended(self) -> None:
        """Forgets what does not hold any more."""
        now = time.time()
        for peer in [peer for peer, each in self._judged.items() if now >= each.until]:
            del self._judged[peer]

    def forget_all_but(self, peers: Iterable[PeerId]) -> None:
        """Forgets whoever is not there any more."""
        staying = set(peers)
        for peer in [peer for peer in self._judged if peer not in staying]:
            del self._judged[peer]

    def _rotated(self) -> None:
        self._judged.clear()
        self._changed()

    def end(self) -> None:
        """Nobody is judged any more."""
        self._unwatch()
