"""Admission control: which peers may connect to a group, judged by their tickets (`Ticket`).

A peer's tickets are in its `PeerEntry`. Each `TicketValidator` of the group checks them, and the result is a
*verdict*.

Theory of operation
-------------------
A verdict is cached. It holds for one version of a peer's entry, under the validators' current keys,
until a ticket expires or becomes valid. It is recomputed when any of these three changes.

Verifying a signature takes up to a millisecond, and an entry may need several. So callers compute
at most one verdict per turn of the event loop, however many peers are waiting.

The reason for a refusal is logged and counted on this node. The peer learns only that it was
refused, because the reason would help an attacker.
"""

import time
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from mosaik._util.logging import RateLimitedLog, get_logger
from mosaik.errors import InvalidTicket
from mosaik.primitives.ids import PeerId
from mosaik.primitives.peer import SignedPeerEntry
from mosaik.protocol.identity.config import GroupConfig
from mosaik.tickets.validator import watch_validators

log = get_logger("mosaik.groups")

#: The only reason that a refused peer receives.
NO_TICKET: Final = "no valid ticket for this group"


class _Verdict(NamedTuple):
    """The cached result of checking the tickets in one version of a peer's discovery record (``entry``).

    It is valid until the Unix time ``until``.
    """

    entry: SignedPeerEntry
    allowed: bool
    until: float


class Admission:
    """Checks whether peers hold the tickets that one group requires of its members.

    A result is cached until a ticket expires, or the peer's tickets or the validators' keys change.
    """

    def __init__(self, config: GroupConfig, on_keys_changed: Callable[[], None]) -> None:
        self._config = config
        self._on_keys_changed = on_keys_changed
        self._limited_log = RateLimitedLog(log)
        self._verdicts: dict[PeerId, _Verdict] = {}
        self._unwatch = watch_validators(config.auth, self._on_keys_rotated)

    def allows(self, entry: SignedPeerEntry) -> bool:
        """Return True if the peer has valid tickets for this group. A cached result is used if possible."""
        allowed = self.cached_verdict(entry)
        if allowed is None:
            verdict = self._verdicts[entry.entry.peer] = self._evaluate(entry, time.time())
            allowed = verdict.allowed
        return allowed

    def cached_verdict(self, entry: SignedPeerEntry) -> bool | None:
        """Return whether the peer's tickets were found valid, or None if they need a check. This is cheap."""
        if not self._config.auth:
            return True
        existing = self._verdicts.get(entry.entry.peer)
        if existing is None or existing.entry != entry or time.time() >= existing.until:
            return None
        return existing.allowed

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
        """Seconds until the next cached result of a ticket check expires, or infinity."""
        ends = min((each.until for each in self._verdicts.values()), default=float("inf"))
        return max(0.0, ends - time.time())

    def drop_expired(self) -> None:
        now = time.time()
        for peer in [peer for peer, each in self._verdicts.items() if now >= each.until]:
            del self._verdicts[peer]

    def retain(self, entries: Iterable[SignedPeerEntry]) -> None:
        kept = set(entries)
        for peer in [peer for peer, each in self._verdicts.items() if each.entry not in kept]:
            del self._verdicts[peer]

    def _on_keys_rotated(self) -> None:
        self._verdicts.clear()
        self._on_keys_changed()

    def end(self) -> None:
        """Stop watching for changes of the keys with which tickets are verified."""
        self._unwatch()
