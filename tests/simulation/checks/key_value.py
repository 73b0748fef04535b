"""Checks of a `KeyValue` group: its events, its leases and its locks.

Theory of operation
-------------------
Every member reports each command that it applies. The first report of a log index defines what that
command did, and when. So the record has every event, although the members keep only the newest few.
Clients report what they are told, and each report is compared with the record at once.

A holder's belief in its lease ends without any event, when its clock passes a deadline. The checks
therefore ask the holder, even a paused one, at the two moments that matter: when the lease expires,
and when another client acquires the lock.
"""

from collections import defaultdict
from collections.abc import Callable
from typing import Final, NamedTuple

from mosaik.primitives.position import Cursor
from mosaik.state_machine.protocol.events import Event, EventHistory, EventRequest
from tests.simulation.checks.violation import Property

__all__ = ["HISTORY_EVENTS", "Holding", "KeyValueRecord"]

#: The number of events that a member keeps. It is so low that slow watchers get `Compacted`.
HISTORY_EVENTS: Final = 24

_Event = Event[bytes | None]


class Holding(NamedTuple):
    """A lease as its holder sees it.

    Attributes:
        client: The holder's name.
        lease: The lease's id.
        is_held: Returns whether the holder is alive and considers the lease valid now.
    """

    client: str
    lease: int
    is_held: Callable[[], bool]


class KeyValueRecord:
    """Everything that a `KeyValue` group has done. All times are virtual.

    Args:
        require: Fails the run unless a condition holds.
        max_clock_rate: The speed of the fastest clock. It shortens each TTL accordingly.

    Attributes:
        events: All events, starting at revision 2. The workload's commands cause at most one each.
        on_new_command: Called with the position of each command when it is first applied.
    """

    def __init__(
        self, require: Callable[[bool, Property, str], None], max_clock_rate: float
    ) -> None:
        self.events: Final[list[_Event]] = []
        self.on_new_command: Callable[[Cursor], None] = lambda _: None
        self._require: Final = require
        self._max_clock_rate: Final = max_clock_rate
        self._outcomes: Final[dict[int, tuple[object, list[_Event]]]] = {}
        #: By term: when its leader was elected.
        self._elected: Final[dict[int, float]] = {}
        #: By term: when its leader was last seen in office.
        self._led_until: Final[dict[int, float]] = {}
        #: By lease: when its last grant or renewal was first applied.
        self._started: Final[dict[int, float]] = {}
        #: By lease: when its last confirmed grant or renewal was sent.
        self._renewed: Final[dict[int, float]] = {}
        #: By lease: when it expired, and the least time for which it had to last.
        self._expired: Final[dict[int, tuple[float, float]]] = {}
        self._holdings: Final[dict[int, Holding]] = {}
        #: By lock: its holders in order, each with its fencing token.
        self._holders: Final[dict[str, list[tuple[Holding, int]]]] = defaultdict(list)

    # -- members ------------------------------------------------------------------------------------

    def on_leading(self, term: int, now: float) -> None:
        """Record that a member leads a term."""
        self._elected.setdefault(term, now)
        self._led_until[term] = now

    def on_started(self, lease: int, now: float) -> None:
        """Record that a grant or renewal is applied for the first time."""
        self._started[lease] = now

    def on_applied(self, node: str, at: Cursor, result: object, events: list[_Event]) -> bool:
        """Record the outcome of a command. Return True if no member has applied it before."""
        outcome = (result, events)
        first = self._outcomes.setdefault(at.index, outcome)
        self._require(
            first == outcome,
            Property.MACHINES_EQUAL,
            f"{node} applied index {at.index} as {outcome}; another member as {first}",
        )
        if first is outcome:
            self.events.extend(events)
            self.on_new_command(at)
        return first is outcome

    def on_expired(self, lease: int, ttl: float, term: int, now: float) -> None:
        """Check that a lease may expire now, in an entry of the given term."""
        least = ttl / self._max_clock_rate
        self._expired[lease] = (now, least)
        self._check_expiry(lease)
        started, ends = self._started[lease], self._led_until | {term: now}
        led = sum(
            max(ends[each] - max(elected, started), 0.0) for each, elected in self._elected.items()
        )
        self._require(
            led >= least,
            Property.TTL_NEEDS_LEADER,
            f"lease {lease} with a TTL of {ttl:g} s expired after {led:.3f} s under a leader",
        )

    # -- holders ------------------------------------------------------------------------------------

    def on_renewed(self, lease: int, sent: float) -> None:
        """Record that a client has the confirmation of a grant or renewal that it sent at `sent`."""
        self._renewed[lease] = max(sent, self._renewed.get(lease, sent))
        self._check_expiry(lease)

    def on_holding(self, holding: Holding) -> None:
        """Record that a client has been handed a lease."""
        self._holdings[holding.lease] = holding
        self._check_expiry(holding.lease)

    def _check_expiry(self, lease: int) -> None:
        if lease not in self._expired:
            return
        expired, least = self._expired[lease]
        if (sent := self._renewed.get(lease)) is not None:
            self._require(
                expired - sent >= least,
                Property.LEASE_LASTS,
                f"lease {lease} expired {expired - sent:.3f} s after a confirmed renewal was sent; "
                f"it had to last {least:.3f} s",
            )
        if (holding := self._holdings.get(lease)) is not None:
            self._require(
                not holding.is_held(),
                Property.HOLDER_STOPS_FIRST,
                f"lease {lease} has expired, but {holding.client} considers it valid",
            )

    def on_acquired(self, lock: str, holding: Holding, token: int) -> None:
        """Check that a client may hold a lock from now on."""
        self.on_holding(holding)
        for earlier, earlier_token in self._holders[lock]:
            self._require(
                not earlier.is_held(),
                Property.ONE_HOLDER,
                f"{holding.client} acquired {lock!r} with lease {holding.lease}, while "
                f"{earlier.client} considers lease {earlier.lease} valid",
            )
            self._require(
                token > earlier_token,
                Property.TOKENS_RISE,
                f"{holding.client} acquired {lock!r} with token {token}, after {earlier.client} "
                f"with token {earlier_token}",
            )
        self._holders[lock].append((holding, token))

    # -- watchers -----------------------------------------------------------------------------------

    def next_event(self, prefix: str, since: int) -> _Event | None:
        """Return the first event after a revision whose key has a prefix, or None."""
        request = EventRequest(prefix)
        matches = EventHistory(has_internal_keys=True).matches
        later = (each for each in self.events[max(since - 1, 0) :] if matches(request, each.key))
        return next((Event(each.revision, each.key, each.value) for each in later), None)

    def on_event(self, client: str, prefix: str, since: int, event: _Event) -> None:
        """Check the event that a watcher received after the one at revision `since`."""
        expected = self.next_event(prefix, since)
        self._require(
            event == expected,
            Property.WATCH,
            f"{client} received {event} after revision {since}; expected {expected}",
        )

    def on_compacted(self, client: str, since: int) -> None:
        """Check that the members may have dropped the events after revision `since`."""
        self._require(
            max(since, 1) <= len(self.events) - HISTORY_EVENTS,
            Property.WATCH,
            f"{client} got Compacted after revision {since}, although the newest is "
            f"{len(self.events) + 1} and members keep {HISTORY_EVENTS} events",
        )
