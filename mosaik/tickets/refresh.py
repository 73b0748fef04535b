"""Decides which of a node's own tickets may be dropped when it adds another one.

A peer entry has room for few tickets, so a node that refreshes its ticket must drop old ones. It must never
drop one that a group depends on: a long-lived ticket for one group may have the same class as a short-lived
ticket for another. The age of a ticket therefore decides nothing. A JSON Web Token states its own expiry and
purpose. Any other ticket is opaque, and only the validators of the node's groups can judge it.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

import msgspec

from mosaik.errors import InvalidTicket
from mosaik.primitives.peer import PeerEntry
from mosaik.primitives.ticket import Ticket
from mosaik.tickets.expiration import Expiration
from mosaik.tickets.jwt import JWT_CLASS
from mosaik.tickets.keys.encoding import decode_base64url
from mosaik.tickets.token import JwtClaims, JwtHeader
from mosaik.tickets.validator import TicketValidator, class_of, validate_ticket

__all__ = ["OwnTickets"]


class OwnTickets:
    """The tickets in a node's entry, judged at the moment when another one is added.

    Args:
        entry: the node's entry without the new ticket.
        new: the ticket that is added.
        validators: those of the groups that run on the node.
        now: the node's wall clock, in seconds since 1970.
    """

    def __init__(
        self, entry: PeerEntry, new: Ticket, validators: Sequence[TicketValidator], now: float
    ) -> None:
        self._new, self._now = new, now
        self._old = [ticket for ticket in entry.tickets if ticket != new]
        self._tokens = {t: token for t in (new, *self._old) if (token := _token(t)) is not None}
        # The tickets that some validator accepts, depends on (now or later), and refuses.
        self._accepted: set[Ticket] = set()
        self._needed: set[Ticket] = set()
        self._refused: set[Ticket] = set()
        for validator in validators:
            self._apply_validator(validator, entry)

    def _apply_validator(self, validator: TicketValidator, entry: PeerEntry) -> None:
        kind = class_of(validator)
        accepted: dict[Ticket, Expiration] = {}
        for ticket in (self._new, *self._old):  # the new one first, so that it wins a tie
            if ticket.class_ != kind:
                continue
            try:
                accepted[ticket] = validate_ticket(validator, ticket.data, entry, self._now)
            except InvalidTicket as error:
                (self._refused if error.retry_at is None else self._needed).add(ticket)
        self._accepted.update(accepted)
        if accepted:
            self._needed.add(max(accepted, key=accepted.__getitem__))

    def expired(self) -> list[Ticket]:
        """Returns the tokens whose ``exp`` has passed, except one that a validator's leeway still needs."""
        return [t for t in self._old if t not in self._needed and self._expiry(t) <= self._now]

    def droppable(self) -> list[Ticket]:
        """Returns the tickets that may be dropped if there is no room, in the order to drop them.

        First come those that another ticket outlasts, then those of the new ticket's class that every
        validator refuses.
        """
        kind = self._new.class_
        free = sorted((t for t in self._old if t not in self._needed), key=self._expiry)
        superseded = [t for t in free if t in self._accepted or self._is_reissued(t)]
        refused = [
            t for t in free if t in self._refused and t.class_ == kind and t not in superseded
        ]
        # A refused token that has not expired is probably meant for a group that is not joined yet.
        refused = [t for t in refused if t not in self._tokens]
        return sorted([*superseded, *refused], key=lambda ticket: ticket.class_ != kind)

    def _expiry(self, ticket: Ticket) -> float:
        token = self._tokens.get(ticket)
        return math.inf if token is None or token[1].exp is None else token[1].exp

    def _is_reissued(self, ticket: Ticket) -> bool:
        """Whether a token that is valid now says the same as this one, for longer or as the new ticket."""
        if ticket not in self._tokens:
            return False
        purpose, rank = _purpose(*self._tokens[ticket]), (self._expiry(ticket), False)
        return any(
            (self._expiry(other), other == self._new) > rank
            and (claims.nbf or 0) <= self._now
            and _purpose(header, claims) == purpose
            for other, (header, claims) in self._tokens.items()
        )


def _token(ticket: Ticket) -> tuple[JwtHeader, JwtClaims] | None:
    """The content of a ticket that is a JSON Web Token. The node trusts its own, so nothing is verified."""
    if ticket.class_ != JWT_CLASS:
        return None
    try:
        header, text = JwtHeader.parse(ticket.data)
        return header, JwtClaims.parse(decode_base64url(text.split(".")[1]))
    except InvalidTicket:
        return None


def _purpose(header: JwtHeader, claims: JwtClaims) -> tuple[JwtHeader, JwtClaims]:
    """What stays the same when a token is issued again."""
    return header, msgspec.structs.replace(claims, jti=None, exp=None, nbf=None, iat=None)
