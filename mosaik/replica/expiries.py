"""Tracks when members' tickets, clients' credentials and certificates expire, to warn in time.

The lifetime of a `Ticket`, a credential or a certificate may be minutes or years, so a warning begins at a
share of the lifetime. That share is below the third at which renewal is customary. Where the start is not
stated, the lifetime counts from when this node first saw the end date. All times are seconds since 1970.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import islice
from math import inf
from typing import Final, NamedTuple

from msgspec.structs import replace

from mosaik.encoding.digest import short
from mosaik.errors import InvalidTicket
from mosaik.primitives.ids import PeerId
from mosaik.primitives.membership import Configuration, Role
from mosaik.primitives.peer import PeerEntry
from mosaik.primitives.ticket import Ticket
from mosaik.protocol.reports.expiries import ExpiryReport
from mosaik.replica.bonds.bond import Bonds
from mosaik.replica.node import HostNode
from mosaik.tickets.refresh import parse_token
from mosaik.tickets.validator import TicketValidator, valid_until

#: Limit: The life of a ticket, a credential or a certificate
#: Value: Its own end date
#: Beyond it: Its holder is refused.
#: Warning: `ticket_expiring`, `credential_expiring`, `certificate_expiring`
#: Metric: `mosaik_group_expiry_seconds`
#: Remedy: [Renew it](docs/how-to/monitor.md#watch-end-dates).
_WARNING_SHARE: Final = 1 / 5
_LONGEST_WARNING: Final = 30 * 86_400.0
#: Seconds for which an expired credential is reported after its last use.
_REFUSAL_MEMORY: Final = 600.0
#: Seconds after which tickets without a known end are validated again. The keys may have changed.
_RETRY_INTERVAL: Final = 60.0
#: The most items in each table. Names and tickets are limited in size.
_MAX_REMEMBERED: Final = 256
#: The most other members whose tickets are validated. Each also reports its own.
_MAX_TICKETS: Final = 16


def expiry(kind: str, name: str, start: float, end: float) -> ExpiryReport:
    """Return the `ExpiryReport` for a ticket, credential or certificate, with the time to start warning.

    ``start`` and ``end`` are the limits of its validity, in seconds since 1970.
    """
    notice = min(max(0.0, end - start) * _WARNING_SHARE, _LONGEST_WARNING)
    return ExpiryReport(kind=kind, name=name, expires_at=end, warns_at=end - notice)


class CertificateStatus(NamedTuple):
    """When the TLS certificates of the etcd-compatible port expire, and whether newer files were invalid."""

    expiries: tuple[ExpiryReport, ...] = ()
    has_bad_files: bool = False


class Expiries:
    """Tracks when the tickets, credentials and certificates that one group depends on expire.

    If the etcd-compatible server serves the group, it replaces the function ``certificates``.
    """

    def __init__(self) -> None:
        self.certificates: Callable[[], CertificateStatus] = CertificateStatus
        self._watched: tuple[HostNode, Bonds, Sequence[TicketValidator]] | None = None
        self._started_at = time.time()
        self._connected: dict[object, ExpiryReport] = {}
        self._first_seen: dict[tuple[str, float], float] = {}
        #: By name, the end of a refused credential and the time of the refusal.
        self._refused: dict[str, tuple[float, float]] = {}
        #: By peer, its tickets, their end, and until when that result holds.
        self._tickets: dict[bytes, tuple[Sequence[Ticket], ExpiryReport | None, float]] = {}

    def on_login(self, connection: object, name: str, end: float) -> None:
        self._refused.pop(name, None)
        self.on_logout(connection)
        if end < inf:
            start = self._first_seen.get((name, end), time.time())
            _remember(self._first_seen, (name, end), start)
            self._connected[connection] = expiry("credential", name, start, end)

    def on_logout(self, connection: object) -> None:
        self._connected.pop(connection, None)

    def on_expired(self, name: str, end: float) -> None:
        _remember(self._refused, name, (end, time.time()))

    def credentials(self, now: float) -> list[ExpiryReport]:
        """Return the credentials that are in use, or were lately refused because they have expired."""
        found = {(each.name, each.expires_at): each for each in self._connected.values()}
        for name, (end, refused_at) in self._refused.items():
            if now < refused_at + _REFUSAL_MEMORY:
                found[name, end] = expiry("credential", name, end, end)
        return list(found.values())

    def watch_tickets(
        self, node: HostNode, bonds: Bonds, validators: Sequence[TicketValidator]
    ) -> None:
        self._watched = (node, bonds, validators) if validators else None

    def tickets(self, configuration: Configuration) -> list[ExpiryReport]:
        """Return the end dates of the tickets of this node and of the members that are running."""
        if self._watched is None:
            return []
        node, bonds, validators = self._watched
        # The last known ticket of a node that is down expires too, but is not why it is missing.
        alive = {*node.neighbours(), *(bond.remote for bond in bonds)}
        peers = (PeerId.from_bytes(each.replica.peer) for each in configuration.members)
        others = islice((node.entry_of(peer) for peer in peers if peer in alive), _MAX_TICKETS)
        entries = (each.entry for each in (node.entry(), *others) if each is not None)
        return [found for each in entries if (found := self.ticket(validators, each, time.time()))]

    def quorum_remedy(self, configuration: Configuration) -> str:
        """Return the remedy for a lost quorum if this node's or a voter's ticket has expired, or else ""."""
        voters = tuple(each for each in configuration.members if each.role is Role.VOTER)
        expired = ", ".join(
            short(bytes.fromhex(each.name))
            for each in self.tickets(replace(configuration, members=voters))
            if each.expires_at <= time.time()
        )
        return f"Renew the expired tickets of {expired}" if expired else ""

    def ticket(
        self, validators: Sequence[TicketValidator], entry: PeerEntry, now: float
    ) -> ExpiryReport | None:
        """Return when a peer's tickets expire or have expired, or None if no end date is known."""
        tickets, found, holds_until = self._tickets.get(entry.peer, ((), None, -inf))
        if tickets != entry.tickets or now >= holds_until:
            found = self._validate(validators, entry, now) or (
                found if tickets == entry.tickets else None
            )
            # At the end, another of its tickets may have become valid.
            holds_until = (
                found.expires_at if found and now < found.expires_at else now + _RETRY_INTERVAL
            )
            _remember(self._tickets, entry.peer, (entry.tickets, found, holds_until))
        return found

    def _validate(
        self, validators: Sequence[TicketValidator], entry: PeerEntry, now: float
    ) -> ExpiryReport | None:
        claims = [token[1] for token in map(parse_token, entry.tickets) if token is not None]
        issued = [each.nbf or each.iat or (each.exp or inf) - 1 for each in claims]
        # A validator tells the end only of a valid ticket, so an expired one is validated in the past.
        past = sorted((each for each in (*issued, self._started_at) if each < now), reverse=True)
        for moment in (now, *past):
            with suppress(InvalidTicket):
                end = valid_until(validators, entry, moment).seconds
                if end == inf:
                    return None
                token = min(claims, key=lambda each: abs((each.exp or inf) - end), default=None)
                start = token.iat if token is not None and token.iat else moment
                return expiry("ticket", entry.peer.hex(), start, end)
        return None


def _remember[K, V](table: dict[K, V], key: K, value: V) -> None:
    table.pop(key, None)
    table[key] = value
    if len(table) > _MAX_REMEMBERED:
        del table[next(iter(table))]
